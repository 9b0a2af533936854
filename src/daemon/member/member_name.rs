//! A member keeps the name in its certificate, whatever the host name or `--node` says.

use std::fs;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use shimai_control::MEMBER_NAME_FILE;
use shimai_io::files;

use super::member_backup::IdentityBackup;
use crate::host::error::RequestError;
use crate::host::membership::{cluster_error, is_member};
use crate::host::node::Node;

/// The name with which this node has joined its cluster. The identity backup comes first, because it has a checksum.
pub(crate) fn stored(state_dir: &Path) -> Option<String> {
    let dir = state_dir.join("cluster");
    let text = IdentityBackup::load(&dir).and_then(IdentityBackup::into_certificate);
    let text = text.or_else(|| fs::read_to_string(dir.join("member.pem")).ok())?;
    let der = CertificateDer::from_pem_slice(text.as_bytes()).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(&der).ok()?;
    certificate.subject().iter_common_name().next()?.as_str().ok().map(str::to_owned)
}

/// Writes a member's name to the run directory, where the admin tool reads it. Removes it on any other node.
pub(crate) fn publish(node: &Node) {
    let path = node.run_dir().join(MEMBER_NAME_FILE);
    if !is_member(node) {
        let _ = fs::remove_file(path);
    } else if let Err(error) = files::replace(&path, node.name().as_bytes()) {
        tracing::warn!("cannot write {}: {error}", path.display());
    }
}

/// Fails if this node should have another name than the one with which the daemon has started.
pub(super) fn require(node: &Node, name: Option<&str>) -> Result<(), RequestError> {
    let (current, Some(name)) = (node.name(), name.filter(|name| *name != node.name())) else { return Ok(()) };
    Err(cluster_error(format!(
        "this node is now named {name}, but its daemon has started as {current}; restart shimaid"
    )))
}

/// Fails if a member cannot have the name with which the daemon has started. A later change of the host name has no effect on it.
pub(super) fn check_valid(node: &Node) -> Result<(), RequestError> {
    let Err(error) = shimai_manager::joining::check_node_name(node.name()) else { return Ok(()) };
    Err(cluster_error(match node.arguments().node {
        Some(_) => format!("{error}; change the option --node or SHIMAI_NODE of shimaid, and restart it"),
        None => format!(
            "{error}; shimaid has read it as the host name at its start, so change the host name, or set SHIMAI_NODE=NAME in /etc/default/shimai (shimaid --node NAME), and restart shimaid"
        ),
    }))
}
