//! The service through which the kubelet discovers the driver.

use tonic::{Request, Response};

use super::Reply;
use crate::names::DRIVER;
use crate::proto::registration::registration_server::Registration;
use crate::proto::registration::{InfoRequest, PluginInfo, RegistrationStatus, RegistrationStatusResponse};

pub(super) struct Plugin {
    /// The path of the CSI socket.
    pub(super) endpoint: String,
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
        match request.into_inner() {
            RegistrationStatus { plugin_registered: true, .. } => {
                tracing::info!("the kubelet has registered the driver")
            }
            RegistrationStatus { error, .. } => tracing::warn!("the kubelet cannot register the driver yet: {error}"),
        }
        Ok(Response::new(RegistrationStatusResponse {}))
    }
}
