//! Reports which I/O back end each resource runs on.

use super::node::Node;
use crate::control::Response;
use crate::control::status::DaemonInfo;

/// The reply to `version` with the option `json`.
pub(super) fn describe(node: &Node) -> Response {
    let running = node.names().into_iter().filter_map(|name| node.find(&name));
    let io_backends = running.map(|it| (it.name().to_owned(), it.io_backend().name().to_owned())).collect();
    let info = DaemonInfo { version: env!("CARGO_PKG_VERSION").to_owned(), io_backends };
    Response::Text(serde_json::to_string(&info).expect("its keys are strings"))
}
