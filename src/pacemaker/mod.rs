//! Compatibility with the tools of Pacemaker and of similar cluster managers, without I/O.
//!
//! `foreign` converts their commands and files into commands of `cluster`. `agent_tools` emulates the command-line tools that
//! resource agents call.
//!
//! Not here: the CIB's XML (`cluster::cib`), which `config show --xml` writes and `config load` reads.

pub mod agent_tools;
pub mod foreign;
