//! Opens what the NBD clients of all resources share on the network, as [optional parts](optional_parts).

use std::net::TcpListener;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use shimai_engine::shared_port::SharedPort;
use shimai_io::task::spawn;

use super::node::Node;
use crate::host::optional_parts;

/// `shared_port` is the port of `--nbd-shared-listen`, if it is bound already.
pub(crate) async fn open(node: &Arc<Node>, shared_port: Option<SharedPort>) {
    let open = |option, attempt: fn(&Arc<Node>) -> anyhow::Result<()>| {
        let shared = Arc::clone(node);
        optional_parts::open(option, Arc::new(move || attempt(&shared)))
    };
    open("--nbd-tls-certificates", |node| Ok(node.certificates.load_nbd(node.arguments())?)).await;
    open("--nbd-listen", check_address).await;
    match shared_port {
        Some(port) => serve(node, port),
        None => open("--nbd-shared-listen", bind_and_serve).await,
    }
}

/// A resource binds its own port even without the address, so only this check reports a wrong one.
fn check_address(node: &Arc<Node>) -> anyhow::Result<()> {
    let Some(mut address) = node.arguments().nbd_listen else { return Ok(()) };
    address.set_port(0);
    TcpListener::bind(address).map(drop).context(address.ip())
}

fn bind_and_serve(node: &Arc<Node>) -> anyhow::Result<()> {
    if let Some(address) = node.shared_port {
        // The message already contains its cause.
        serve(node, SharedPort::open(address).map_err(|error| anyhow!("{error}"))?);
    }
    Ok(())
}

fn serve(node: &Arc<Node>, port: SharedPort) {
    let tls = node.certificates.nbd(node.arguments());
    let node = Arc::clone(node);
    spawn(port.serve(tls, Arc::new(move |_| node.export_sources())));
}
