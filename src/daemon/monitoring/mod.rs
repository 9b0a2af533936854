//! Collects the status, health and events that commands and the monitoring interfaces report.

pub(super) mod alerts;
pub(super) mod cluster_advice;
pub(super) mod collector;
pub(super) mod events;
pub(super) mod explain;
pub(super) mod health;
pub(super) mod io_backend;
pub(super) mod liveness;
pub(super) mod node;
pub(super) mod storage_status;
pub(super) mod summary;
pub(super) mod telemetry;
pub(super) mod volume_probes;
