//! The one rule for consent: a warning that has a [`Harm`] refuses the request, unless the request agrees to it.
//!
//! A handler only adds its warnings before its first commit. `Context::commit` applies the rule, so a terminal, a script, the API and
//! a dry run get the same result.
//!
//! Not here: the class of each warning (`shimai_api::Harm`). Failovers, standby and shutdowns are no requests, and never wait.

use shimai_api::view::NodeState;
use shimai_api::{Action, ErrorKind, Harm, Warning};
use shimai_cluster::catalog::promises::{Consent, USERS_REFUSAL};
use shimai_model::Error;

/// What a request agrees to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Agreement {
    /// The breaches of the cluster's promises that the review accepts.
    pub(super) breaches: Consent,
    pub(super) is_forced: bool,
    /// Whether the daemon has `--allow-unsafe-pools`.
    allows_unsafe_pools: bool,
}

impl Agreement {
    pub(super) fn of(action: &Action, allows_unsafe_pools: bool) -> Self {
        let breaches = match action {
            Action::MoveVolume(request) if request.force => Consent::Forced,
            Action::SetNodeState(request) if request.state == Some(NodeState::Gone) => Consent::Unconditional,
            // It is accepted only when every copy with the later writes is out of reach, and gives those up.
            Action::ReplaceDisk(request) if request.undo => Consent::Unconditional,
            // The `force` of the other actions concerns only what the nodes report.
            _ => Consent::Plain,
        };
        Self { breaches, is_forced: action.is_forced() || breaches == Consent::Unconditional, allows_unsafe_pools }
    }

    /// Whether a request may be committed with this warning.
    pub(super) fn covers(self, warning: &Warning) -> bool {
        match warning.harm() {
            None => true,
            Some(Harm::UnsafeStorage) => self.is_forced || self.allows_unsafe_pools,
            Some(_) => self.is_forced,
        }
    }
}

/// The error for the warnings that a request does not cover. It names all of them, because `--force` accepts all.
pub(super) fn refusal(harms: &[Warning]) -> Error {
    let only_ends_programs = harms.iter().all(|it| it.harm() == Some(Harm::EndedProgram));
    let (kind, summary) = match only_ends_programs {
        true => (ErrorKind::InUse, USERS_REFUSAL),
        false => (ErrorKind::Refused, "nothing was changed; to accept the following, add --force"),
    };
    let lines = std::iter::once(summary.to_owned()).chain(harms.iter().map(ToString::to_string));
    Error::of(kind, Vec::from_iter(lines).join("\n"))
}

#[cfg(test)]
mod tests {
    use shimai_api::action::{AddCopy, SetNodeState};
    use shimai_api::build;

    use super::*;

    fn warnings() -> [Warning; 4] {
        [
            Warning::SingleCopy { volume: "data".into() },
            Warning::PoolShared { node: "a".into(), pool: "files".into() },
            Warning::FilesHidden { directory: "/srv".into(), node: "a".into(), volume: "data".into() },
            Warning::ProgramEnded { user: "sh".into() },
        ]
    }

    #[test]
    fn harmful_warning_needs_force_or_the_option_for_its_class() {
        let add_copy = |force| Action::AddCopy(build!(AddCopy { force }));
        let set_state = |state| Action::SetNodeState(build!(SetNodeState { state: Some(state) }));
        for (action, allows_unsafe_pools, expected) in [
            (add_copy(false), false, [true, false, false, false]),
            (add_copy(false), true, [true, true, false, false]),
            (add_copy(true), false, [true; 4]),
            (set_state(NodeState::Leaving), false, [true, false, false, false]),
            (set_state(NodeState::Gone), false, [true; 4]),
        ] {
            let agreement = Agreement::of(&action, allows_unsafe_pools);
            assert_eq!(warnings().map(|it| agreement.covers(&it)), expected, "{action:?}");
        }
    }

    #[test]
    fn refusal_names_every_harm_and_is_in_use_only_for_programs() {
        let all = refusal(&warnings()[1..]);
        assert_eq!((all.kind, all.message.lines().count()), (ErrorKind::Refused, 4));
        assert_eq!(refusal(&warnings()[3..]).kind, ErrorKind::InUse);
    }
}
