//! The users that can write to a volume: cluster resources, an attachment and exports.
//!
//! Not here: the rule that a volume has one of them (`promises`).

use std::fmt;

use super::{Attachment, Edit, owners};
use shimai_model::Error;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::error_kind::ErrorKind;

/// Identifies a writer of a volume in any state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WriterId {
    Service(String),
    /// A volume has one attachment that may write, although a live migration replaces it.
    Attachment,
    /// A device of `attach-device`. No state records it.
    Device,
    Export(String),
    /// `bench` on the volume with this number. No state records it.
    Load(u16),
}

impl fmt::Display for WriterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Service(name) | Self::Export(name) => f.write_str(name),
            Self::Attachment => f.write_str("attachment"),
            Self::Device => f.write_str("attach-device"),
            Self::Load(_) => f.write_str("bench"),
        }
    }
}

/// A user that may write to a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Writer<'a> {
    /// The id of a `mount` or `disk` that is enabled or running, or of the mount whose file system is being created.
    Service(&'a str),
    Attachment(&'a Attachment),
    /// The client of a writable export.
    Export(&'a str),
}

impl Writer<'_> {
    /// The error that names this writer of the volume `name`, and the command that ends it.
    pub(super) fn refusal(&self, name: &str) -> Error {
        let (message, advice) = match self {
            Self::Service(id) => (
                format!("{name} is in use by the cluster resource {id}, and a volume has only one writer"),
                Advice::cluster(&["resource", "disable", id, "--wait"]),
            ),
            Self::Export(client) => (
                format!("{name} is exported to {client}, and a volume has only one writer"),
                StorageAction::Unexport { volume: name.into(), client: (*client).into() }.into(),
            ),
            Self::Attachment(it) => return attachment_refusal(name, it, detach_command(name, it)),
        };
        Error::of(ErrorKind::InUse, message).advise(advice)
    }
}

/// The error that names an attachment of `name`, and says how to end it. `detach` is the command for one of the user's own.
pub(super) fn attachment_refusal(name: &str, Attachment { node, owner, .. }: &Attachment, detach: Advice) -> Error {
    let (message, advice) = match owner.as_deref() {
        Some(owner @ owners::MOUNT) => (
            format!(
                "{name} is attached on {node} for {owner}; run `shimai umount` there, on the directory that `shimai mount` lists"
            ),
            Advice::command(&["mount"]),
        ),
        Some(owner) if owner.starts_with(owners::CONTAINER_PREFIX) => (
            format!(
                "{name} is attached on {node} for {owner}; stop the containers that use it there, which detaches it"
            ),
            Advice::command(&["volume", "show", name]),
        ),
        Some(owner) => (format!("{name} is attached on {node} for {owner}; detach it first"), detach),
        None => (format!("{name} is attached on {node}; detach it first"), detach),
    };
    Error::of(ErrorKind::InUse, message).advise(advice)
}

/// The command that ends an attachment of the volume itself. During a migration there are two, so it must name the node.
pub(super) fn detach_command(name: &str, attachment: &Attachment) -> Advice {
    let from = attachment.forwarding.as_ref().map(|_| attachment.node.clone());
    StorageAction::Detach { volume: name.into(), snapshot: None, from }.into()
}

/// Records that a volume gets a writer, so that it may have data from now on.
pub(super) fn record_writer(edit: &mut Edit<'_>, name: &str) -> Result<(), Error> {
    edit.volume(name)?.awaits_format = false;
    Ok(())
}
