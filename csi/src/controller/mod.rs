//! The work of the Controller service: volumes and snapshots in the catalog.

mod backups;
mod capacity;
mod create;
mod page;
mod snapshots;
mod volumes;

pub(crate) use self::capacity::without_overhead;
pub(crate) use self::volumes::{condition, topology};
