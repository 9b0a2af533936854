//! End-to-end tests of daemon pairs on one machine, with real disks, network, clients and crashes.
//!
//! Run as root: `cargo test --release --test e2e`. `SHIMAI_E2E_ROUNDS=20` runs 20 rounds of each random test.

mod administration;
mod agent;
mod backing_files;
mod backing_stores;
mod backup;
mod bad_input;
mod block_status;
mod bring_up;
mod cluster_agents;
mod configurations;
mod crashes;
mod daemon_replacement;
mod database;
mod demo;
mod drbd_commands;
mod drbdmeta;
mod endurance;
mod error_causes;
mod failing_disks;
mod fencing;
#[path = "../harness/mod.rs"]
mod harness;
mod io_backend;
mod large_disks;
mod lifecycle;
mod link;
mod local_users;
mod malformed_input;
mod many_clients;
mod nbd_clients;
mod nbd_ports;
mod overlapping;
mod pacemaker;
mod partitions;
mod protocols;
mod repair;
mod replacement;
mod resize;
mod resync_order;
mod reverted_disks;
mod shrinking;
mod split_brain;
mod stale_disks;
mod swapped_disks;
mod tls;
mod undo;
mod why;
mod writeback;
