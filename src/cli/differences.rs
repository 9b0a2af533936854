//! The commands `differences` and `repair`.

use clap::Subcommand;
use shimai_control::private_request::{PrivateRequest, VerifyCommand};
use shimai_control::{Options, Request, Verb};

use super::arguments::Target;

/// Commands about the blocks that a verify found to differ.
#[derive(Clone, Debug, Subcommand)]
pub enum DifferenceCommand {
    /// List the ranges that a verify found to differ, with a sample of each node's contents
    Differences {
        /// RESOURCE, RESOURCE/VOLUME or all
        #[arg(default_value = "all")]
        target: Target,
        /// List up to 10000 ranges of each volume instead of 16
        #[arg(long)]
        all: bool,
        /// Print JSON
        #[arg(long, short = 'j')]
        json: bool,
    },
    /// Copy the blocks that a verify found to differ from one node to the other, while both stay in service
    Repair {
        /// RESOURCE or RESOURCE/VOLUME
        target: Target,
        /// The node that has the right data; it may be the Secondary. Without it, the majority of three or more copies decides
        #[arg(long, value_name = "NODE")]
        from: Option<String>,
        /// Do not save the overwritten blocks for `split-brain undo`
        #[arg(long)]
        no_undo: bool,
    },
}

impl DifferenceCommand {
    pub(super) fn request(&self) -> Request {
        let (command, target, options) = match self {
            Self::Differences { target, all, json } => {
                (VerifyCommand::List, target, Options { all: *all, json: *json, ..Options::default() })
            }
            Self::Repair { target, from, no_undo } => {
                (VerifyCommand::Repair, target, Options { keep: from.clone(), no_undo: *no_undo, ..Options::default() })
            }
        };
        let options = Options { words: PrivateRequest::Verify(command).words(), ..options };
        Request { id: 0, verb: Verb::Verify, resource: target.resource.clone(), volume: target.volume, options }
    }

    pub(super) fn target_mut(&mut self) -> &mut Target {
        let (Self::Differences { target, .. } | Self::Repair { target, .. }) = self;
        target
    }
}

/// Whether a request takes as long as there is data to compare or copy, and so has no default timeout.
pub(super) fn is_long_running(request: &Request) -> bool {
    matches!(VerifyCommand::of(request), Some(VerifyCommand::VerifyAndWait | VerifyCommand::Repair))
}
