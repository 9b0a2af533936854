//! The work of the Node service: the devices and mounts of this node.
//!
//! ```text
//! stage:     attach ─▶ (format) ─▶ record ─▶ mount ─▶ grow      publish:   record ─▶ bind mount
//! unstage:   unmount ─▶ detach ─▶ forget                        unpublish: unmount ─▶ forget
//! ```
//!
//! Invariants:
//! - A volume is formatted only while the catalog says that it awaits that, and is used only after the catalog says otherwise.
//! - A mount belongs to the attachment under which it was made. When that has ended, the mount has failed for ever.

mod attachment;
mod device;
mod expand;
mod faults;
mod file_system;
mod health;
mod host;
mod mounts;
mod publish;
mod records;
mod release;
pub(crate) mod spare;
mod stage;

pub(crate) use self::attachment::{driver_attachments, is_lost};
pub(crate) use self::device::OpenDevices;
pub(crate) use self::faults::{Fault, FaultyTarget};
pub(crate) use self::records::Records;
