//! Tests of the released chart and image on a real control plane and three real kubelets.
//!
//! `cargo xtask full kubernetes -- NAME` runs the scenarios whose names contain NAME. They share one cluster, and run one at a
//! time. A plain `cargo test` leaves the cluster running, for inspection with `tools/cluster`.

mod backups;
mod benchmarks;
mod chart;
mod claims;
mod cpu_load;
mod faults;
mod guide;
mod lab;
mod member_states;
mod members;
mod migration;
mod monitoring;
mod node_loss;
mod nomad;
mod permissions;
mod pools;
mod released_chart;
mod replacement;
mod restarts;
#[path = "../grpc/s3_server.rs"]
mod s3_server;
mod snapshots;
mod stuck_pods;
