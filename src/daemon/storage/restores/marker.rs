//! Records an unfinished restore of a resource for which the catalog cannot.
//!
//! A mark on the disks of a pair keeps both nodes from serving the data. A file on the restoring node has the backup's location.

use std::path::PathBuf;
use std::{fs, io};

use shimai_io::files;
use shimai_io::task::spawn_blocking;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::finding::{Code, Finding};
use shimai_model::shell;
use shimai_model::text::single_line;
use shimai_replica::event::Command;

use crate::host::error::RequestError;
use crate::host::unknown_health::unknown;
use crate::storage::node::Node;

fn path(node: &Node, name: &str) -> PathBuf {
    node.state_dir().join(format!("{name}.restoring"))
}

/// Records a restore before its first write.
pub(super) async fn begin(node: &Node, name: &str, backup: &str) -> Result<(), RequestError> {
    let running = node.require(name)?;
    if running.is_multi_copy() {
        return Err(Error::usage(format!(
            "the copies of {name} cannot record an interrupted restore while a .res file defines it; run `shimai volume adopt {name}` first"
        ))
        .into());
    }
    running.command(Command::MarkRestore { is_unfinished: true }).await?;
    set_file(node, name, Some(backup.to_owned())).await
}

/// Ends the record of a restore, if there is one, so that the data is served again.
pub(super) async fn end(node: &Node, name: &str) -> Result<(), RequestError> {
    if is_marked(node, name).await? {
        node.require(name)?.command(Command::MarkRestore { is_unfinished: false }).await?;
    }
    set_file(node, name, None).await
}

/// Whether the disks of a running resource have the mark.
pub(super) async fn is_marked(node: &Node, name: &str) -> Result<bool, RequestError> {
    let status = node.require(name)?.status().await.map_err(|_| RequestError::Interrupted)?;
    Ok(status.has_unfinished_restore)
}

/// Writes the file durably, or removes it if `backup` is `None`.
async fn set_file(node: &Node, name: &str, backup: Option<String>) -> Result<(), RequestError> {
    let path = path(node, name);
    let action = format!("write {}", path.display());
    let changed = spawn_blocking(move || match backup {
        Some(backup) => files::replace(&path, backup.as_bytes()),
        None if files::exists(&path)? => {
            fs::remove_file(&path).and_then(|()| fs::File::open(path.with_file_name("."))?.sync_all())
        }
        None => Ok(()),
    });
    changed
        .await
        .unwrap_or_else(|error| Err(io::Error::other(error)))
        .map_err(|source| RequestError::System { action, source })
}

/// The warning about a resource that has the file.
pub(crate) fn warning(node: &Node, name: &str) -> Option<Finding> {
    let own = node.name();
    let path = path(node, name);
    let backup = match files::read_optional_text(&path) {
        Ok(text) => text?,
        Err(error) => return Some(unknown(own, &error)),
    };
    let abandon =
        format!("to accept the data as it is, `shimai restore --abandon {name}` on {own}", name = shell::quote(name));
    let advice = Advice::command(&["restore", name, &backup]).note(abandon);
    let backup = single_line(&backup);
    Some(Code::Restore.finding(
        name,
        format!("its restore from {backup} on {own} has not finished"),
        "a restore overwrites this resource in place, so its data may be partly old and partly new",
        advice,
    ))
}

/// The warning about a resource whose disks have the mark, unless [`warning`] reports the same restore.
pub(crate) fn warning_of_mark(node: &Node, name: &str) -> Option<Finding> {
    warning(node, name).is_none().then(|| {
        Code::Restore.finding(
            name,
            "a restore has not finished, so it is not served",
            "a restore overwrites this resource in place, so its data may be partly old and partly new",
            format!("shimai restore {name} LOCATION    (on the Primary; to accept the data as it is, `shimai restore --abandon {name}`)", name = shell::quote(name)),
        )
    })
}
