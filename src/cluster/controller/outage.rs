//! Keeps a volume and its services on their node during a short outage.
//!
//! ```text
//! last renewal ─▶ 1.5 s: requests wait, virtual IPs go ─▶ 3 s: remote clients are disconnected ─▶ 12 s: requests fail, services stop
//! ```
//!
//! With the timeouts `long`, each step comes 16.5 s later.
//!
//! A renewal before the last step lets everything continue, and another node's grant brings that step forward. The holder
//! has the timers, and `quorum_loss` delays its stops for as long as the holder waits.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Controller;
use crate::configuration::relations::Relations;
use crate::configuration::{Configuration, NoQuorum, ServiceKind, tree};
use crate::execution::node::Pause;
use crate::fencing::built_in::{WATCHDOG, timeout_of};
use crate::fencing::device::FenceDevice;
use crate::grants::{OUTAGE_TIMEOUT, OutageWait, SELF_STOP_TIMEOUT};
use crate::scheduler::effective;
use crate::state::MembershipEpoch;
use shimai_model::time::Instant;

/// The agents that add an address without a lifetime. Only their stop removes it, so that stop cannot wait.
const ADDRESS_AGENTS: [&str; 3] = ["IPaddr", "IPaddr2", "IPv6addr"];

/// How long after an outage the other members may need to reconnect.
const RECONNECT_TIME_MAX: Duration = Duration::from_secs(4);

/// How long monitors stay paused after an outage, so that virtual IPs are back and the waiting requests are answered.
const MONITOR_DELAY: Duration = Duration::from_secs(3);

/// Volumes and the services that are ordered with them. They wait together, because their stops depend on each other.
#[derive(Debug)]
struct WaitingGroup {
    resources: BTreeSet<String>,
    services: BTreeSet<String>,
}

/// What the configuration allows to wait during an outage, and for how long.
#[derive(Debug, Default)]
struct OutagePolicy {
    wait: OutageWait,
    groups: Vec<WaitingGroup>,
}

impl OutagePolicy {
    /// `configuration` is compiled, and `lease_bound` has its primitives that are colocated with a promoted volume.
    fn of(configuration: &Configuration, lease_bound: &BTreeSet<String>, node: &str) -> Self {
        let volumes = effective::granted_volumes(configuration);
        let mut urgent = BTreeSet::new();
        for service in tree::all(&configuration.services) {
            let ServiceKind::Primitive(primitive) = &service.kind else { continue };
            let is_address = primitive.agent.rsplit(':').next().is_some_and(|name| ADDRESS_AGENTS.contains(&name));
            if is_address || !(lease_bound.contains(&service.id) || volumes.contains_key(&service.id)) {
                urgent.insert(service.id.clone());
            }
        }
        let relations = Relations::default().with_orders(configuration);
        let mut left = volumes;
        let mut groups = Vec::new();
        while let Some(services) = left.keys().next().map(|volume| relations.related_to(volume)) {
            let resources = services.iter().filter_map(|service| left.remove(service)).collect();
            if services.is_disjoint(&urgent) {
                groups.push(WaitingGroup { resources, services });
            }
        }
        Self { wait: allowed_wait(configuration, node), groups }
    }
}

fn allowed_wait(configuration: &Configuration, node: &str) -> OutageWait {
    // A node avoids the reset only if its services have stopped within the watchdog's timeout.
    let would_reset = |device: &FenceDevice| {
        let is_short = |timeout: Duration| timeout < OUTAGE_TIMEOUT + SELF_STOP_TIMEOUT;
        device.agent == WATCHDOG && device.hosts.names(node) && timeout_of(&device.parameters).is_some_and(is_short)
    };
    match configuration.options.no_quorum {
        NoQuorum::Freeze => OutageWait::Unlimited,
        NoQuorum::Suicide => OutageWait::Minimal,
        _ if FenceDevice::all_of(configuration, node).0.iter().any(would_reset) => OutageWait::Minimal,
        NoQuorum::Stop | NoQuorum::Demote | NoQuorum::Ignore => OutageWait::Limited,
    }
}

/// When this member has lost and regained quorum.
#[derive(Debug, Default)]
struct QuorumHistory {
    /// The voter-set epoch in which this member last had quorum.
    epoch: Option<MembershipEpoch>,
    lost_at: Option<Instant>,
    /// Until when other members may be silent only because of the last outage.
    reconnecting_until: Instant,
}

impl QuorumHistory {
    fn update(&mut self, now: Instant, has_quorum: bool, epoch: MembershipEpoch) {
        if !has_quorum {
            self.lost_at.get_or_insert(now);
            return;
        }
        // A survivor that has rewritten the voter set has decided that its peer is lost.
        let is_same_epoch = self.epoch.replace(epoch) == Some(epoch);
        if let Some(lost_at) = self.lost_at.take().filter(|_| is_same_epoch) {
            // An election after the leader's death is short, and must not delay the failover.
            self.reconnecting_until = self.reconnecting_until.max(now + now.since(lost_at).min(RECONNECT_TIME_MAX));
        }
    }
}

/// The controller's state for outages.
#[derive(Debug, Default)]
pub(super) struct OutageState {
    policy: OutagePolicy,
    quorum: QuorumHistory,
    /// True if nothing waits until quorum is back.
    is_given_up: bool,
    monitors_paused_until: Instant,
}

impl Controller {
    /// Makes a node without quorum stop its volumes' services without waiting for the end of the outage. Call this when the
    /// daemon or its manager is about to exit.
    pub fn give_up_waiting_for_quorum(&mut self) {
        self.outage.is_given_up = !self.membership.has_quorum;
        self.publish_outage_wait();
    }

    pub(super) fn has_given_up_waiting(&self) -> bool {
        self.outage.is_given_up
    }

    /// True without quorum, and afterwards while other nodes may still be reconnecting.
    pub(super) fn is_recovering_from_outage(&self) -> bool {
        !self.membership.has_quorum || self.now < self.outage.quorum.reconnecting_until
    }

    pub(super) fn configure_outages(&mut self, compiled: &Configuration) {
        self.outage.policy = OutagePolicy::of(compiled, &self.lease_bound_services, &self.node);
        self.publish_outage_wait();
    }

    fn publish_outage_wait(&mut self) {
        let OutagePolicy { wait, groups } = &self.outage.policy;
        let wait = if self.outage.is_given_up { OutageWait::Minimal } else { *wait };
        self.holder.set_outage_wait(wait, groups.iter().flat_map(|group| &group.resources));
    }

    /// The services that stay with a volume which this node serves, or may serve again after a renewal.
    pub(super) fn services_that_wait(&self) -> BTreeSet<String> {
        let served: BTreeSet<&str> = self.holder.awaitable_leases().map(|(resource, _)| resource).collect();
        let is_served = |group: &&WaitingGroup| group.resources.iter().any(|it| served.contains(it.as_str()));
        self.outage.policy.groups.iter().filter(is_served).flat_map(|group| group.services.iter().cloned()).collect()
    }

    /// Whether sessions are waiting for the renewal of an expired lease.
    pub(super) fn awaits_renewal(&self) -> bool {
        self.holder.awaitable_leases().any(|(_, ends)| ends <= self.now)
    }

    /// Records changes of quorum, and pauses the monitors that the outage would fail.
    pub(super) fn settle_outage(&mut self) {
        let now = self.now;
        let has_quorum = self.membership.has_quorum;
        self.outage.quorum.update(now, has_quorum, self.membership.membership_epoch);
        if has_quorum && std::mem::take(&mut self.outage.is_given_up) {
            self.publish_outage_wait();
        }
        if !has_quorum || self.awaits_renewal() {
            self.outage.monitors_paused_until = now + MONITOR_DELAY;
        }
        let mut pauses = BTreeMap::new();
        if now < self.outage.monitors_paused_until {
            pauses.extend(self.services_that_wait().into_iter().map(|service| (service, Pause::Monitors)));
        }
        pauses.extend(self.self_stop_state.pauses());
        self.executor.set_pauses(pauses);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grants::self_stop::lease_bound_services;

    fn policy(more: &str) -> OutagePolicy {
        let text = format!(
            "resource create data volume promotable\nresource create files mount volume=data directory=/srv\n{more}"
        );
        let configuration = effective::configuration(&effective::tests::state(&text));
        OutagePolicy::of(&configuration, &lease_bound_services(&configuration), "a")
    }

    #[test]
    fn services_wait_with_their_volume_unless_one_of_them_must_stop_in_time() {
        let waiting = |more: &str| Vec::from_iter(policy(more).groups.into_iter().flat_map(|group| group.services));
        let others = "resource create ip vip address=192.0.2.1 --with data\nresource create web Dummy";
        assert_eq!(waiting(others), ["data", "data-clone", "files", "ip"]);
        assert!(waiting("resource create web Dummy\nconstraint order web then files").is_empty());
        assert!(waiting("resource create ip ocf:heartbeat:IPaddr2 ip=192.0.2.1 --with data").is_empty());
    }

    #[test]
    fn no_quorum_policy_and_watchdog_decide_how_long_sessions_wait() {
        for (more, wait) in [
            ("", OutageWait::Limited),
            ("property set no-quorum-policy=freeze", OutageWait::Unlimited),
            ("property set no-quorum-policy=suicide", OutageWait::Minimal),
            ("stonith create dog watchdog timeout=10 pcmk_host_list=a", OutageWait::Minimal),
            ("stonith create dog watchdog timeout=10 pcmk_host_list=b", OutageWait::Limited),
            ("stonith create dog watchdog timeout=60 pcmk_host_list=a", OutageWait::Limited),
        ] {
            assert_eq!(policy(more).wait, wait, "{more}");
        }
    }

    #[test]
    fn members_get_time_to_reconnect_only_after_an_outage_of_the_same_voters() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        let mut history = QuorumHistory::default();
        // The first quorum, a short and a long outage, and a rewritten voter set.
        for (lost, back, number, until) in [(0, 9, 1, 0), (20, 21, 1, 22), (30, 40, 1, 44), (50, 60, 2, 44)] {
            history.update(at(lost), false, MembershipEpoch { number, random: 0 });
            history.update(at(back), true, MembershipEpoch { number, random: 0 });
            assert_eq!(history.reconnecting_until, at(until));
        }
    }
}
