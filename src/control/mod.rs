//! The admin socket protocol between `shimai` and `shimaid`: one JSON object per line.
//!
//! A connection carries requests one after another. The reply to each [`Request`] is any number of
//! [`Response::Progress`], [`Response::Status`] and [`Response::Text`] lines, followed by exactly one
//! [`Response::Done`], [`Response::Refused`] or [`Response::Failed`]. [`ResourceStatus`](status::ResourceStatus) holds
//! a resource's state. `status`, `--json`, `/proc/drbd` and `events2` are all rendered from it, so they cannot
//! disagree.
//!
//! Invariants: decoding never panics, reads at most [`LINE_BYTES_MAX`] bytes and nests at most [`DEPTH_MAX`] deep. An
//! error names the affected field. DRBD's error numbers, texts and exit codes are in one table ([`refusal`]).
//!
//! The socket is in `client::admin` and `daemon`. `replica` decides whether a request is allowed.

pub mod backup;
pub mod backup_record;
pub mod causes;
pub mod checkpoint;
pub mod checksums;
pub mod copies;
pub mod identity;
mod line;
pub mod message;
mod names;
pub mod private_request;
pub mod refusal;
pub mod split_brain;
pub mod status;

pub use line::{DEPTH_MAX, DecodeError, LINE_BYTES_MAX, decode_request, decode_response, encode};
pub use message::{Options, Request, Response, Verb};
pub use refusal::{ConfigurationRefusal, StateRefusal};

/// The file in the run directory that has the name of a cluster member, which can differ from the host name.
pub const MEMBER_NAME_FILE: &str = "member-name";

/// The file in the run directory that exists from the old daemon's last reply until the new daemon has taken over.
pub const HANDOVER_FILE: &str = "replacement.json";
