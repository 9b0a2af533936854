//! Reports facts about the daemon's process: the I/O back end of each resource, quorum, and open ports.

use super::node::Node;
use crate::control::Response;
use crate::control::status::DaemonInfo;

/// The reply to `version` with the option `json`.
pub(super) fn describe(node: &Node) -> Response {
    let running = node.names().into_iter().filter_map(|name| node.find(&name));
    let io_backends = running.map(|it| (it.name().to_owned(), it.io_backend().name().to_owned())).collect();
    let lacks_quorum = match node.manager_now() {
        Some(manager) => !*manager.consensus().has_quorum().borrow(),
        None => super::member::is_one(node),
    };
    let (version, warnings) = (env!("CARGO_PKG_VERSION").to_owned(), super::open_ports::warnings(node));
    let info = DaemonInfo { version, io_backends, lacks_quorum, warnings };
    Response::Text(serde_json::to_string(&info).expect("its keys are strings"))
}
