//! Fencing tests with real components: Debian's fence agents, an IPMI BMC simulator, a shared disk and a watchdog.
//!
//! A node is a process, which its power switch kills and restarts. The tests touch only their own processes, and kill
//! them by PID.

mod agents;
mod bmc;
mod levels;
mod pill;
mod support;
mod watchdog;
