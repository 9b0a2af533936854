//! A volume's local storage: backing stores, disk I/O, checkpoint images, undo snapshots and records in the state directory.

pub(crate) mod abandoned;
pub(super) mod backing;
pub(super) mod checked_disk;
pub(super) mod checkpoint_image;
pub(super) mod checksum_file;
pub(super) mod copy_before_write;
mod copy_position;
pub(super) mod diskless_reasons;
pub(super) mod generations_file;
pub(super) mod local;
pub(super) mod node_id_record;
pub(super) mod owner_record;
pub mod pool_file;
pub(super) mod reattach;
pub(super) mod size_record;
pub(super) mod snapshot_copy;
pub(super) mod snapshot_layer;
pub(super) mod snapshot_store;
mod snapshot_table;
pub(super) mod store_watch;
