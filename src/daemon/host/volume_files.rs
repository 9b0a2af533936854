//! Reads the definitions of this node's catalog volumes, which `storage::volumes` writes to `STATE/volumes`.

use std::fs;
use std::path::{Path, PathBuf};

use shimai_io::files::{self, ReadError};

use super::node::Node;
use crate::host::membership;

/// The comment line that marks a definition whose link uses the members' certificates. The daemon reads it from the
/// file, because it must also be able to start the volume while no cluster manager runs.
pub(crate) const MEMBER_TLS_LINE: &str = "    # The link uses the certificates of the cluster members.";

pub(crate) fn directory(state_dir: &Path) -> PathBuf {
    state_dir.join("volumes")
}

pub(crate) fn path(state_dir: &Path, name: &str, extension: &str) -> PathBuf {
    directory(state_dir).join(format!("{name}.{extension}"))
}

/// Returns the path of the definition, if `name` is a catalog volume with a copy on this node. The path of a volume is
/// also returned if it cannot be examined, so that reading the definition fails.
pub(crate) fn definition_path(node: &Node, name: &str) -> Option<PathBuf> {
    let path = path(node.state_dir(), name, "res");
    // Without the catalog, only a resource of the user's files is known to work without a definition.
    let may_be_volume = || match node.try_manager() {
        Some(manager) => manager.consensus().latest().catalog.volumes.contains_key(name),
        None => !node.config(None).is_ok_and(|config| config.lookup(name).is_some()),
    };
    // The name can come from a client.
    (!name.contains('/') && files::exists(&path).unwrap_or_else(|_| may_be_volume()) && membership::is_member(node))
        .then_some(path)
}

/// Returns the sorted names of the catalog volumes that have a definition on this node.
pub(crate) fn defined_names(node: &Node) -> Result<Vec<String>, ReadError> {
    let name = |entry: &PathBuf| Some(entry.file_name()?.to_str()?.strip_suffix(".res")?.to_owned());
    let mut names: Vec<String> = files::list(&directory(node.state_dir()))?.iter().filter_map(name).collect();
    names.sort();
    Ok(if names.is_empty() || membership::is_member(node) { names } else { Vec::new() })
}

/// Whether `name` is a catalog volume whose link uses the members' certificates.
pub(crate) fn uses_member_tls(node: &Node, name: &str) -> bool {
    let text = definition_path(node, name).and_then(|path| fs::read_to_string(path).ok());
    text.is_some_and(|text| text.lines().any(|line| line == MEMBER_TLS_LINE))
}

/// The command that may have replaced or removed the disk of a volume's definition without this node's knowledge.
pub(crate) fn stopped_for(node: &Node, name: &str) -> Option<String> {
    definition_path(node, name).and_then(|_| fs::read_to_string(path(node.state_dir(), name, "stopped")).ok())
}
