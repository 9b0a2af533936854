//! The files of one volume's snapshots in one pool. All functions block.
//!
//! ```text
//!   image ◀── layer ◀── layer      An image has every block at its own offset. A layer has the blocks in which its
//!   (oldest)            (newest)   snapshot differs from its parent's. A chain is a snapshot's file with its ancestors.
//! ```
//!
//! The files describe themselves, and a snapshot keeps its id when an ancestor is merged into it. So the cluster log does not
//! know which snapshots are layers. `docs/dev/snapshots.md` has the rules.
//!
//! | Module | Responsible for |
//! |---|---|
//! | `store`, `file` | The files of a pool, as the caller provides them |
//! | `format` | A layer as bytes |
//! | `image`, `layer` | Reading one file |
//! | `chain` | Reading and healing a snapshot |
//! | `tracker`, `builder`, `writer` | Finding the changed blocks, and storing them |
//! | `family`, `merge` | Removing a snapshot on which others depend |
//!
//! Not here: which snapshots should exist, and the other nodes.

mod builder;
mod chain;
mod error;
mod family;
mod file;
mod format;
mod image;
mod layer;
mod merge;
mod read_back;
mod store;
#[cfg(test)]
mod tests;
mod tracker;
mod writer;

pub use self::builder::LayerBuilder;
pub use self::chain::Chain;
pub use self::error::ChainError;
pub use self::family::{Family, FamilyState, Need, Release};
pub use self::file::{PlainFile, is_medium_error, read_single_block};
pub use self::format::{Header, decode_entry, decode_index, encode_entry};
pub use self::image::anchor_block;
pub use self::read_back::ReadBack;
pub use self::store::{Access, Disk, Form, Name, Store};
pub use self::tracker::ChangeTracker;
