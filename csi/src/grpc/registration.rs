//! The service through which the kubelet discovers the driver.

use std::time::Duration;

use tokio::sync::watch;
use tonic::{Request, Response};

use super::Reply;
use crate::names::DRIVER;
use crate::proto::registration::registration_server::Registration;
use crate::proto::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};

/// The pause before the kubelet gets a new socket. A kubelet that tries again by itself can succeed meanwhile.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) struct Plugin {
    /// The path of the CSI socket.
    pub(super) endpoint: String,
    /// Whether the kubelet's last attempt has failed.
    pub(super) has_failed: watch::Sender<bool>,
}

/// Returns when a registration has failed, and has not succeeded by the end of [`RETRY_DELAY`].
pub(super) async fn until_failed(mut has_failed: watch::Receiver<bool>) {
    while has_failed.changed().await.is_ok() {
        tokio::time::sleep(RETRY_DELAY).await;
        if *has_failed.borrow() {
            return;
        }
    }
}

#[tonic::async_trait]
impl Registration for Plugin {
    async fn get_info(&self, _: Request<InfoRequest>) -> Reply<PluginInfo> {
        Ok(Response::new(PluginInfo {
            r#type: "CSIPlugin".into(),
            name: DRIVER.into(),
            endpoint: self.endpoint.clone(),
            supported_versions: vec!["1.0.0".into()],
        }))
    }

    async fn notify_registration_status(
        &self,
        request: Request<RegistrationStatus>,
    ) -> Reply<RegistrationStatusResponse> {
        let status = request.into_inner();
        self.has_failed.send_replace(!status.plugin_registered);
        match status {
            RegistrationStatus { plugin_registered: true, .. } => {
                tracing::info!("the kubelet has registered the driver")
            }
            RegistrationStatus { error, .. } => tracing::warn!("the kubelet cannot register the driver yet: {error}"),
        }
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
