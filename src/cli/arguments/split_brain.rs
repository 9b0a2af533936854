//! The subcommands and options of `split-brain`.

use clap::{Args, Subcommand};
use shimai_control::Verb;

use super::{Target, TargetArguments};

/// What there is to do about a split brain.
#[derive(Clone, Debug, Subcommand)]
pub enum SplitBrain {
    /// Show what each node wrote alone, and which discarded data was saved
    Show(SplitBrainShow),
    /// Keep one node's writes and discard the other's; with a kernel peer, print the command to run there
    Resolve(SplitBrainResolve),
    /// Export this node's data from before the resolution, read-only
    Undo(SplitBrainUndo),
    /// Delete the saved data
    Forget(TargetArguments),
}

/// Options of `split-brain show`.
#[derive(Args, Clone, Debug)]
pub struct SplitBrainShow {
    /// RESOURCE, RESOURCE/VOLUME or all
    #[arg(default_value = "all")]
    pub target: Target,
    /// List all ranges instead of the first ten
    #[arg(long)]
    pub all: bool,
    /// Print JSON
    #[arg(long, short = 'j')]
    pub json: bool,
}

/// Options of `split-brain resolve`.
#[derive(Args, Clone, Debug)]
pub struct SplitBrainResolve {
    /// RESOURCE
    pub target: Target,
    /// The node whose writes are kept
    #[arg(long, value_name = "NODE")]
    pub keep: String,
    /// Do not save the data that this node loses
    #[arg(long)]
    pub no_undo: bool,
}

/// Options of `split-brain undo`.
#[derive(Args, Clone, Debug)]
pub struct SplitBrainUndo {
    /// RESOURCE or RESOURCE/VOLUME
    pub target: Target,
    /// Stop the export
    #[arg(long)]
    pub stop: bool,
}

impl SplitBrain {
    pub(super) fn target(&self) -> &Target {
        match self {
            Self::Show(SplitBrainShow { target, .. })
            | Self::Resolve(SplitBrainResolve { target, .. })
            | Self::Undo(SplitBrainUndo { target, .. })
            | Self::Forget(TargetArguments { target }) => target,
        }
    }

    pub(super) fn target_mut(&mut self) -> &mut Target {
        match self {
            Self::Show(SplitBrainShow { target, .. })
            | Self::Resolve(SplitBrainResolve { target, .. })
            | Self::Undo(SplitBrainUndo { target, .. })
            | Self::Forget(TargetArguments { target }) => target,
        }
    }

    pub(super) fn verb(&self) -> Verb {
        match self {
            Self::Show(_) => Verb::SplitBrainShow,
            Self::Resolve(_) => Verb::SplitBrainResolve,
            Self::Undo(_) => Verb::SplitBrainUndo,
            Self::Forget(_) => Verb::SplitBrainForget,
        }
    }
}
