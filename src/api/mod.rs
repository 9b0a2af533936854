//! The management API of shimai: requests, replies and a client for the admin socket.
//!
//! The command line, the HTTP interface and other programs all send a [`Request`], and get a [`Reply`] or an
//! [`ApiError`]. Any member of a cluster answers.
//!
//! The JSON forms only grow. A daemon refuses a request with a field that it does not know, and a client ignores unknown
//! fields of a reply. The Rust types can grow too, so other crates construct them with [`build!`].
//!
//! Not here: any decision (`shimai-cluster`), and the handlers (the daemon's `service`).

#![warn(missing_docs)]

pub mod action;
pub mod backup_target;
mod client;
mod construct;
mod error;
mod harm;
pub mod http;
mod id;
pub mod membership;
mod notice;
mod reply;
mod request;
pub mod socket;
pub mod view;

pub use action::Action;
pub use client::{Client, ClientError};
pub use error::ApiError;
pub use harm::Harm;
pub use id::{Id, InvalidId};
pub use membership::Membership;
pub use notice::{Described, Note, Warning};
pub use reply::{Change, Effect, LostData, Progress, Reply};
pub use request::{
    BackupQuery, ChangeOptions, ForwardBackup, OperationQuery, PrepareRestore, Request, Selection, Watch,
};
pub use shimai_model::error_kind::ErrorKind;
