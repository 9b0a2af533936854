//! Exports metrics to an OpenTelemetry collector over OTLP/HTTP.
//!
//! Failed exports are neither buffered nor retried, because the next export supersedes them. Only this task waits for
//! the collector.
//!
//! `watch::metrics` defines the metrics.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use shimai_io::clock;
use shimai_io::retry::{Importance, Retry};
use shimai_watch::metrics;
use tokio::time::{sleep, timeout};

use super::health;
use super::node::Node;
use crate::host::optional_parts;

/// The timeout for one export, the same as in OpenTelemetry's own exporters.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Exports metrics periodically if a collector is configured. Logs once when exports start to fail, and once when they
/// recover.
pub(crate) async fn export(node: Arc<Node>) {
    let Some(endpoint) = &node.arguments().otlp_endpoint else { return };
    let mut failing: Option<Retry> = None;
    loop {
        sleep(Duration::from_secs(node.arguments().otlp_interval)).await;

        let body = metrics::export(&health::whole_view(&node).await, clock::time_of_day());
        let accepted =
            timeout(EXPORT_TIMEOUT, endpoint.post(body)).await.context("the collector did not reply").flatten();
        match accepted {
            Err(error) => {
                if failing.is_none() {
                    tracing::warn!("cannot send metrics to the collector at {}: {error:#}", endpoint.address);
                }
                let fault = optional_parts::fault("--otlp-endpoint", &format!("{}: {error:#}", endpoint.address));
                failing.get_or_insert_with(|| Retry::new(Importance::Optional)).record(fault);
            }
            Ok(()) => {
                if failing.take().is_some() {
                    tracing::info!("sending metrics to the collector at {} works again", endpoint.address);
                }
            }
        }
    }
}
