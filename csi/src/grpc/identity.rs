//! The Identity service.

use shimai_api::Watch;
use tonic::{Request, Response};

use super::{Reply, Services};
use crate::names::DRIVER;
use crate::proto::csi;
use crate::proto::csi::identity_server::Identity;
use crate::proto::csi::plugin_capability::{Service, Type, VolumeExpansion, service, volume_expansion};

#[tonic::async_trait]
impl Identity for Services {
    async fn get_plugin_info(&self, _: Request<csi::GetPluginInfoRequest>) -> Reply<csi::GetPluginInfoResponse> {
        let name = DRIVER.into();
        let vendor_version = env!("CARGO_PKG_VERSION").into();
        Ok(Response::new(csi::GetPluginInfoResponse { name, vendor_version, ..Default::default() }))
    }

    async fn get_plugin_capabilities(
        &self,
        _: Request<csi::GetPluginCapabilitiesRequest>,
    ) -> Reply<csi::GetPluginCapabilitiesResponse> {
        let all = [
            Type::Service(Service { r#type: service::Type::ControllerService.into() }),
            Type::Service(Service { r#type: service::Type::VolumeAccessibilityConstraints.into() }),
            Type::VolumeExpansion(VolumeExpansion { r#type: volume_expansion::Type::Online.into() }),
        ];
        let capabilities = all.map(|it| csi::PluginCapability { r#type: Some(it) }).into();
        Ok(Response::new(csi::GetPluginCapabilitiesResponse { capabilities }))
    }

    /// The driver is ready if the daemon replies. An error would ask for a restart of the driver, which cannot help.
    async fn probe(&self, _: Request<csi::ProbeRequest>) -> Reply<csi::ProbeResponse> {
        let reply = self.0.daemon().query(shimai_api::Request::Cluster(Watch::default())).await;
        let ready = reply.inspect_err(|error| tracing::warn!("{}", error.message())).is_ok();
        Ok(Response::new(csi::ProbeResponse { ready: Some(ready) }))
    }
}
