//! Reports facts about the daemon's process: the I/O back end and the buffered volumes of each resource, quorum, and open ports.

use shimai_control::Response;
use shimai_control::status::{BlockDevice, DaemonInfo};
use shimai_io::watched::Watched;
use shimai_manager::agents::FrontEnd;

use super::node::Node;
use crate::devices::warnings::selinux_warning;

/// The reply to `version` with the option `json`.
pub(crate) async fn describe(node: &Node) -> Response {
    let lacks_quorum = match node.try_manager() {
        Some(manager) => !manager.consensus().has_quorum().current(),
        None => crate::host::membership::is_member(node),
    };
    let version = env!("CARGO_PKG_VERSION").to_owned();
    let warnings = crate::resources::open_ports::warnings(node);
    let mut info = DaemonInfo { version, lacks_quorum, warnings, ..DaemonInfo::default() };
    for name in node.names() {
        let Some(running) = node.find(&name) else { continue };
        let notes = running.store_notes(None).await;
        let mut buffered: Vec<u16> = notes.iter().filter(|note| note.is_buffered).map(|note| note.volume).collect();
        buffered.dedup();
        info.buffered_volumes.insert(name.clone(), buffered);
        info.copies.extend(running.copy_status().await.ok().flatten().map(|status| (name.clone(), status)));
        info.granted_resources.extend((node.has_grants(&name) == Some(true)).then(|| name.clone()));
        info.io_backends.insert(name, running.io_backend().name().to_owned());
    }
    for device in crate::resources::local_devices::list(node).await {
        if device.front_end == FrontEnd::Nbd {
            info.warnings.extend(selinux_warning(&device.path).await);
        }
        let listed = BlockDevice { path: device.path.display().to_string(), front_end: device.front_end.to_string() };
        info.block_devices.entry(format!("{}/{}", device.resource, device.volume)).or_default().push(listed);
    }
    Response::Text(serde_json::to_string(&info).expect("its keys are strings"))
}
