//! The error of a lookup that could not tell whether a mount, a device or a user exists.
//!
//! It fails the step. Taken for "none", it would make a stop succeed beside a mounted file system, or a snapshot skip its freeze.

use std::io;

use thiserror::Error;

use super::{AttachError, FileSystemError, FreezeError, UsersError};
use shimai_cluster::agents::AgentResult;
use shimai_cluster::status::code;
use shimai_io::files::ReadError;

/// A [`ReadError`] that `?` turns into the result of an agent, which a type of another package cannot do.
#[derive(Debug, Error)]
#[error(transparent)]
pub(super) struct Unknown(#[from] pub(super) ReadError);

impl From<Unknown> for AgentResult {
    fn from(error: Unknown) -> Self {
        Self::because(code::FAILED, error.to_string())
    }
}

impl From<Unknown> for ReadError {
    fn from(error: Unknown) -> Self {
        error.0
    }
}

impl From<Unknown> for io::Error {
    fn from(error: Unknown) -> Self {
        error.0.into()
    }
}

impl From<Unknown> for AttachError {
    fn from(error: Unknown) -> Self {
        Self::Device(error.into())
    }
}

impl From<Unknown> for FileSystemError {
    fn from(error: Unknown) -> Self {
        error.0.source.into()
    }
}

impl From<Unknown> for FreezeError {
    fn from(error: Unknown) -> Self {
        Self::Prepare(error.into())
    }
}

impl From<Unknown> for UsersError {
    fn from(error: Unknown) -> Self {
        Self::Failed(error.into())
    }
}
