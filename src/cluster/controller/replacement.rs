//! How the cluster waits while a node's daemon is replaced.
//!
//! The node publishes its progress in one transient attribute. Every member derives a
//! *window* from it, timed by its own clock. While a window is open, the leader plans only the volumes that do not need the node
//! (`replacement_plans`), and grants the resources that the new daemon claims.
//! In a planned window it also does not declare the node lost.
//!
//! ```text
//! Announced (old daemon) ─▶ Resuming (new daemon; after a crash, the first notice) ─▶ Done ─▶ probes ─▶ ordinary plans
//! ```
//!
//! A window only delays the leader. A claim leads to an ordinary `Grant` entry, with all its preconditions.
//!
//! `succession` has the side of the two daemons.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Controller;
use crate::grants::{Grantee, LeaseTiming};
use crate::state::{ClusterState, Incarnation};
use shimai_model::time::Instant;

/// The name of the node attribute that holds a [`Notice`] as JSON.
pub(super) const REPLACEMENT_ATTRIBUTE: &str = "#replacement";

/// How long a planned replacement of a daemon may take, from before its announcement. The virtual IPs stay that long.
pub const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a daemon may try to continue the tenures of a crashed one. A failover waits meanwhile.
pub const CRASH_RESUME_TIMEOUT: Duration = Duration::from_secs(10);

/// How long plans first probe a node whose window has closed.
const PROBES_TIMEOUT: Duration = Duration::from_secs(10);

/// The progress of a replacement. Each notice names its daemon, so that one that commits late is recognized.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Notice {
    /// The daemon is about to exit. `attempt` distinguishes its announcements.
    Announced { daemon: Incarnation, attempt: u64 },
    /// The new daemon runs. It claims the grants that directly follow these epochs, by resource.
    Resuming { daemon: Incarnation, is_planned: bool, claims: BTreeMap<String, u64> },
    /// The daemon needs no more time. `attempt` is that of its last announcement, or 0.
    Done { daemon: Incarnation, attempt: u64 },
}

impl Notice {
    pub(super) fn encode(&self) -> String {
        serde_json::to_string(self).expect("a notice has only string keys")
    }
}

/// The windows of all nodes, as this member sees them.
#[derive(Debug, Default)]
pub(super) struct Replacements(BTreeMap<String, Replacement>);

#[derive(Debug, Default)]
struct Replacement {
    /// The attribute's last value. It is kept when a join clears the attribute.
    text: String,
    window: Option<Window>,
    /// The daemon and the attempt of the latest announcement.
    announced: (Incarnation, u64),
    /// The latest daemon that has reported `Resuming`, with its claims.
    successor: Option<(Incarnation, BTreeMap<String, u64>)>,
    probes_until: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    until: Instant,
    is_planned: bool,
}

impl Window {
    /// A planned window outlasts the node's virtual IPs, although the clocks may differ by a quarter and the kernel rounds lifetimes.
    /// After a crash, the new daemon's grants wait for the leases of the old one.
    fn open(now: Instant, is_planned: bool, state: &ClusterState, node: &str) -> Self {
        let extra_wait =
            state.timeouts().map(|it| LeaseTiming::of(it.longest_on(node)).extra_wait()).unwrap_or_default();
        let length = if is_planned {
            REPLACEMENT_TIMEOUT * 5 / 4 + Duration::from_secs(1)
        } else {
            CRASH_RESUME_TIMEOUT + extra_wait
        };
        Self { until: now + length, is_planned }
    }
}

impl Replacement {
    fn update(&mut self, now: Instant, state: &ClusterState, node: &str) {
        let Some(status) = state.status.nodes.get(node) else { return self.window = None };
        let latest = state.start_of(node);
        if latest < Some(self.announced.0) {
            // Another machine has joined under this name.
            self.announced = Default::default();
        }
        if let Some(text) = status.attributes.get(REPLACEMENT_ATTRIBUTE).filter(|text| **text != self.text) {
            self.text.clone_from(text);
            match serde_json::from_str(text) {
                Ok(Notice::Announced { daemon, attempt })
                    if state.joins_of(node, daemon).is_some() && self.announced < (daemon, attempt) =>
                {
                    (self.window, self.announced) = (Some(Window::open(now, true, state, node)), (daemon, attempt));
                    self.successor.iter_mut().for_each(|(_, claims)| claims.clear());
                }
                Ok(Notice::Resuming { daemon, is_planned, claims }) if latest == Some(daemon) => {
                    let is_lost = status.daemon == Some(daemon) && !status.is_member;
                    if self.successor.replace((daemon, claims)).is_none_or(|(earlier, _)| earlier != daemon) && !is_lost
                    {
                        self.window.get_or_insert(Window::open(now, is_planned, state, node));
                    }
                }
                Ok(Notice::Done { daemon, attempt })
                    if latest == Some(daemon) && self.window.is_some() && self.announced <= (daemon, attempt) =>
                {
                    (self.window, self.probes_until) = (None, now + PROBES_TIMEOUT);
                }
                // The notice is outdated, or from a later release.
                _ => {}
            }
        }
        let successor = self.successor.as_ref().map(|(daemon, _)| *daemon);
        let is_successor_lost = successor != latest || status.daemon == successor && !status.is_member;
        // A node that was fenced or has left runs nothing that could continue.
        self.window
            .take_if(|window| window.until <= now || !status.is_expected || !window.is_planned && is_successor_lost);
    }
}

impl Replacements {
    /// Reads the attributes and the clock. Returns true if a window has opened or closed.
    fn update(&mut self, now: Instant, state: &ClusterState) -> bool {
        for (node, status) in &state.status.nodes {
            if status.attributes.contains_key(REPLACEMENT_ATTRIBUTE) && !self.0.contains_key(node) {
                self.0.insert(node.clone(), Replacement::default());
            }
        }
        let mut has_changed = false;
        for (node, replacement) in &mut self.0 {
            let was_open = replacement.window.is_some();
            replacement.update(now, state, node);
            has_changed |= was_open != replacement.window.is_some();
        }
        has_changed
    }

    /// The nodes whose window is open.
    pub(super) fn nodes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, replacement)| replacement.window.is_some()).map(|(node, _)| node.as_str())
    }

    pub(super) fn is_any_open(&self) -> bool {
        self.nodes().next().is_some()
    }

    pub(super) fn is_planned(&self, node: &str) -> bool {
        self.0.get(node).and_then(|replacement| replacement.window).is_some_and(|window| window.is_planned)
    }

    /// The nodes on which services may run that their history does not show yet.
    pub(super) fn nodes_to_probe(&self, now: Instant) -> BTreeSet<String> {
        self.0.iter().filter(|(_, replacement)| now < replacement.probes_until).map(|(node, _)| node.clone()).collect()
    }

    /// By resource, the daemon that claims its next grant, and the epoch that this grant must follow.
    pub(super) fn claims(&self) -> BTreeMap<String, (Grantee, u64)> {
        let mut all = BTreeMap::new();
        for (node, replacement) in self.0.iter().filter(|(_, replacement)| replacement.window.is_some()) {
            let Some((incarnation, claims)) = &replacement.successor else { continue };
            let grantee = Grantee { node: node.clone(), incarnation: *incarnation };
            all.extend(claims.iter().map(|(resource, epoch)| (resource.clone(), (grantee.clone(), *epoch))));
        }
        all
    }
}

impl Controller {
    /// The nodes for whose new daemon the cluster is waiting.
    #[must_use]
    pub fn replaced_nodes(&self) -> Vec<String> {
        self.replacements.nodes().map(str::to_owned).collect()
    }

    /// Whether the daemon of `node` has announced its replacement, so that its silence is no failure.
    #[must_use]
    pub fn is_replacement_planned(&self, node: &str) -> bool {
        self.replacements.is_planned(node)
    }

    /// Follows the state before each event.
    pub(super) fn update_replacements(&mut self) {
        self.remember_previous_state();
        if self.replacements.update(self.now, &self.state) {
            self.on_change("the replacement of a daemon");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::history::Report;
    use crate::state::{Entry, LeaderId};
    use crate::status::Timestamp;

    const OLD: Incarnation = Incarnation { counter: 1, random: 7 };
    const NEW: Incarnation = Incarnation { counter: 2, random: 8 };

    /// A member's view of the node `a`, whose daemon `OLD` has joined.
    struct Observer(ClusterState, Replacements);

    impl Observer {
        fn new() -> Self {
            let mut observer = Self(crate::scheduler::effective::tests::state(""), Replacements::default());
            observer.start(OLD);
            observer.report(Report::Joined { node: "a".into(), daemon: Some(OLD), at: None });
            observer
        }

        fn start(&mut self, incarnation: Incarnation) {
            self.0.apply(LeaderId::default(), &Entry::Start { node: "a".into(), incarnation }).unwrap();
        }

        fn report(&mut self, report: Report) {
            self.0.apply(LeaderId::default(), &Entry::Report(report)).unwrap();
        }

        fn notice(&mut self, text: &str) {
            self.report(Report::Attribute {
                node: "a".into(),
                name: REPLACEMENT_ATTRIBUTE.into(),
                value: Some(text.into()),
            });
        }

        fn is_open_at(&mut self, seconds: u64) -> bool {
            self.1.update(Instant::default() + Duration::from_secs(seconds), &self.0);
            self.1.is_any_open()
        }
    }

    const ANNOUNCED: &str = r#"{"announced":{"daemon":{"counter":1,"random":7},"attempt":1}}"#;
    const RESUMING: &str = r#"{"resuming":{"daemon":{"counter":2,"random":8},"is_planned":false,"claims":{"data":4}}}"#;
    const DONE: &str = r#"{"done":{"daemon":{"counter":2,"random":8},"attempt":0}}"#;

    #[test]
    fn planned_window_outlasts_the_join_and_ends_with_the_new_daemons_notice() {
        let mut observer = Observer::new();
        observer.notice(ANNOUNCED);
        assert!(observer.is_open_at(0) && observer.1.is_planned("a"));
        observer.start(NEW);
        observer.report(Report::Joined { node: "a".into(), daemon: Some(NEW), at: None });
        assert!(observer.is_open_at(1));
        observer.notice(RESUMING);
        assert!(observer.is_open_at(20));
        assert_eq!(observer.1.claims()["data"], (Grantee { node: "a".into(), incarnation: NEW }, 4));
        observer.notice(DONE);
        assert!(!observer.is_open_at(21) && observer.1.claims().is_empty());
        for late in [RESUMING, ANNOUNCED, "{}"] {
            observer.notice(late);
            assert!(!observer.is_open_at(22), "{late}");
        }
    }

    #[test]
    fn planned_window_ends_after_the_addresses_have_expired_or_with_fencing() {
        let mut observer = Observer::new();
        observer.notice(ANNOUNCED);
        assert_eq!([0, 38, 39, 40].map(|seconds| observer.is_open_at(seconds)), [true, true, false, false]);
        observer.notice(&Notice::Announced { daemon: OLD, attempt: 2 }.encode());
        assert!(observer.is_open_at(50));
        observer.notice(&Notice::Done { daemon: OLD, attempt: 1 }.encode());
        assert!(observer.is_open_at(50), "the withdrawal of an earlier announcement is late");
        observer.report(Report::Fenced { node: "a".into(), daemon: None, at: Timestamp(0) });
        assert!(!observer.is_open_at(51));
    }

    #[test]
    fn window_after_a_crash_ends_when_the_new_daemon_restarts() {
        let mut observer = Observer::new();
        observer.start(NEW);
        observer.notice(RESUMING);
        assert!(observer.is_open_at(0) && !observer.1.is_planned("a"));
        observer.start(Incarnation { counter: 3, random: 9 });
        assert!(!observer.is_open_at(1));
    }
}
