//! Invariant W1 under the cluster manager: if no node is going to serve the volume, `why` suggests a remedy that the
//! cluster accepts.

use shimai_cluster::configuration::Role;
use shimai_cluster::report::placement::why;
use shimai_cluster::scheduler::effective;
use shimai_cluster::scheduler::schedule;

use super::simulation::{ClusterSimulation, DATA, NAMES};
use crate::member::date;

/// The commands that a daemon refuses for a cluster-managed volume.
const MANUAL_COMMANDS: [&str; 3] = ["shimai secondary ", "shimai down ", "shimai resume-io "];

impl ClusterSimulation {
    /// Checks the advice of `why` for the committed state, with and without quorum. Each state that the operator sees
    /// is checked once.
    pub(crate) fn check_why(&mut self) {
        for command in (0..DATA).flat_map(|host| self.pair.advice(host)).collect::<Vec<_>>() {
            let promotes = command.replace("primary --force", "").contains("shimai primary ");
            if promotes || MANUAL_COMMANDS.iter().any(|verb| command.contains(verb)) {
                self.fail(
                    "W1",
                    format_args!("`why` suggests `{command}`, which does not apply to a cluster-managed volume"),
                );
            }
        }
        let committed = self.log.len();
        if std::mem::replace(&mut self.invariants.explained, committed) == committed
            || self.recovery_blocker().is_none()
        {
            return;
        }
        let state = self.log.after(committed - 1).0;
        let configuration = effective::configuration(&state);
        let has_quorum = !committed.is_multiple_of(8);
        let status = effective::status(&state, has_quorum);
        let placements = schedule(&configuration, &status, date(self.now)).placements;
        if has_quorum
            && placements
                .iter()
                .any(|placement| placement.after.role == Role::Promoted && !placement.after.nodes.is_empty())
        {
            return;
        }
        self.pair.count("checks: the manager's advice");
        let text = why((&configuration, &configuration), &status, date(self.now), "data").unwrap_or_default();
        let next = text.lines().find_map(|line| line.trim().strip_prefix("next: ")).unwrap_or_default();
        // No constraint in these runs blocks the volume, so advice to inspect constraints is not a remedy.
        let remedies = match self.record() {
            _ if !has_quorum => &["quorum explain"][..],
            None => &["primary --force"],
            Some(_) => &["primary --force", "resource cleanup", "stonith confirm"],
        };
        let is_ineffective = |host: usize| {
            next.contains(&format!("unstandby {}", NAMES[host]))
                && (self.desired.standby != Some(host) && self.desired.is_applied(&state) || !self.is_in_sync_set(host))
        };
        if !remedies.iter().any(|remedy| next.contains(remedy)) || (0..DATA).any(is_ineffective) {
            self.fail(
                "W1",
                format_args!("no node may serve, the remedy is one of {remedies:?}, and `why` says\n{text}"),
            );
        }
    }
}
