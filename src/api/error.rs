//! The error of a request.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use crate::{Described, ErrorKind, Id, Warning};

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error)]
#[error("{message}")]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ApiError {
    /// The kind, on which a program can rely.
    #[schemars(schema_with = "kind_schema")]
    pub kind: ErrorKind,
    /// What failed and why, for people. The wording can change.
    pub message: String,
    /// The command to suggest, without the program's name.
    pub next: Option<String>,
    /// The exit code of the command. It is that of the kind, unless a release has fixed another one.
    pub exit_code: u8,
    /// The operation that the request had started or joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<Id>,
    /// The losses, leaks and ended programs for which the request was refused. The same request with `force` accepts them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub harms: Vec<Described<Warning>>,
}

impl ApiError {
    /// An error with the exit code of its kind.
    #[must_use]
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            next: None,
            exit_code: kind.exit_code(),
            operation: None,
            harms: Vec::new(),
        }
    }

    /// Adds the command to suggest, without the program's name.
    #[must_use]
    pub fn next(self, command: impl Into<String>) -> Self {
        Self { next: Some(command.into()), ..self }
    }
}

fn kind_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "string", "enum": ErrorKind::ALL })
}
