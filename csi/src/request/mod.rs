//! Checks the fields of requests, without I/O.

mod capability;
pub(crate) mod parameters;
mod size;
#[cfg(test)]
mod tests;

use std::path::{Component, PathBuf};

use tonic::Status;

pub(crate) use self::capability::{Access, Capability, CapabilityError, FileSystem, allows_migration};
pub(crate) use self::parameters::{Labels, Parameters, snapshot_labels};
pub(crate) use self::size::{BLOCK_BYTES, BYTES_MAX, SizeRange, signed};
use crate::names::is_catalog_name;

/// The limit of the specification on a name.
const NAME_BYTES_MAX: usize = 128;

pub(crate) fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("the request has no {field}"))
}

pub(crate) fn required<'a>(field: &str, value: &'a str) -> Result<&'a str, Status> {
    if value.is_empty() { Err(missing(field)) } else { Ok(value) }
}

/// The start of a caller's text, quoted. A message travels in an HTTP header, whose size is limited.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(NAME_BYTES_MAX).collect::<String>())
}

/// Checks the name of a new volume or snapshot, and returns it in a form that a label can hold.
pub(crate) fn printable_name(name: &str) -> Result<String, Status> {
    let printable = required("name", name)?.replace(['\t', '\n', '\r'], " ");
    if name.len() > NAME_BYTES_MAX || printable.contains(char::is_control) {
        let message = format!("a name may have at most {NAME_BYTES_MAX} bytes, and no control characters");
        return Err(Status::invalid_argument(message));
    }
    Ok(printable)
}

/// The catalog's name for a volume's handle, or `None` if no volume can have that handle.
pub(crate) fn possible_volume(handle: &str) -> Result<Option<String>, Status> {
    Ok(is_catalog_name(required("volume_id", handle)?).then(|| handle.into()))
}

/// The catalog's name for the handle of a volume that must exist.
pub(crate) fn volume(handle: &str) -> Result<String, Status> {
    let unknown = || Status::not_found(format!("there is no volume {}; run `shimai volume list`", quoted(handle)));
    possible_volume(handle)?.ok_or_else(unknown)
}

/// Checks the path of a mount point.
pub(crate) fn path(field: &str, text: &str) -> Result<PathBuf, Status> {
    let path = PathBuf::from(required(field, text)?);
    let is_plain = !text.contains('\0') && path.components().all(|part| part != Component::ParentDir);
    if path.is_absolute() && path.file_name().is_some() && is_plain {
        return Ok(path);
    }
    Err(Status::invalid_argument(format!("{field} must be an absolute path below /, without .., not {}", quoted(text))))
}
