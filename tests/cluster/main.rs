//! Clusters of real daemons: two nodes with a replicated volume, an arbiter, clients that write all the time, and misfortunes.
//!
//! Run as root: `RUST_TEST_THREADS=6 cargo test --release --test cluster`; stories mostly wait, so more than one a core can run.
//! `SHIMAI_CLUSTER_ROUNDS=100` has each random story go on for a hundred rounds, `SHIMAI_CLUSTER_SEED` tells others.
//! `SHIMAI_CLUSTER_MOVES=100` has the volume moved a hundred times under fio.
//! `SHIMAI_CLUSTER_LOGS` names a folder that gets what each daemon has printed.
//!
//! Each story ends with the same laws ([`lab::Lab::end`]): nothing that was acknowledged is lost, no two nodes have answered at a time,
//! both disks are equal, and the volume is served again.

mod agent_output;
mod agents;
mod alerts;
mod by_hand;
mod commands;
mod crashes;
mod cuts;
mod differences;
mod drills;
mod ecosystem;
mod failover;
mod growth;
mod guards;
#[path = "../harness/mod.rs"]
#[allow(dead_code, unused_imports, reason = "the other tests with real daemons use the rest")]
mod harness;
#[path = "../sim/cluster/history.rs"]
mod history;
mod idle;
mod ipmi;
mod lab;
mod machine;
mod members;
mod mistakes;
mod mounts;
mod moves;
mod nbd_ports;
mod network;
mod operations;
mod pacemaker_tools;
mod pairs;
mod pauses;
mod policies;
mod probes;
#[path = "../rack/mod.rs"]
#[allow(dead_code, reason = "the torture with a kernel uses the rest")]
mod rack;
mod random;
mod recipes;
mod reports;
mod rollouts;
mod services;
mod site;
mod store_faults;
mod stores;
mod tenures;
mod tiebreakers;
mod topologies;
mod torture;
mod wires;
mod witness;
mod writer;
#[path = "../sim/zones.rs"]
mod zones;

use rack::{faketime, pause};
