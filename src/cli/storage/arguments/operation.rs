//! The command lines of `operation`.

use clap::{Args, Subcommand};
use shimai_api::Id;

use super::Format;

/// The subcommands of `operation`.
#[derive(Clone, Debug, Subcommand)]
pub enum OperationArguments {
    /// List the running and the recent operations of one volume, or of all
    List {
        /// Name of the volume
        volume: Option<String>,
        #[command(flatten)]
        format: Format,
    },
    /// Show one operation
    Show(OperationId),
    /// Wait until an operation has ended, and fail if it has failed
    Wait(OperationId),
    /// Undo a running operation, or end an evacuation after its current volume
    Cancel {
        #[command(flatten)]
        operation: OperationId,
        /// Change nothing; show whether the command would be accepted, and what would stop, start or move
        #[arg(long)]
        dry_run: bool,
    },
}

/// The arguments of a command on one operation.
#[derive(Clone, Debug, Args)]
pub struct OperationId {
    /// Id of the operation
    pub(crate) id: Id,
    #[command(flatten)]
    pub(crate) format: Format,
}
