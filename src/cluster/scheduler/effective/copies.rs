//! The promotion scores of a multi-copy resource.
//!
//! As with two copies, only the in-sync set can be promoted, and a node that has not restarted is preferred. A diskless
//! host can be promoted beside such a node. A leaving host, or one outside the site that should serve, is promoted
//! last. That moves the role, but leaves it in place if a constraint keeps it from every better host.
//! The same holds for a host that is cut off from the copies (`grants::hand_over`). While a host leaves, the role stays
//! away from the hosts that cannot serve the colocated volumes, because those would stop.

use super::{OUT_OF_SYNC_SCORE, PROMOTED_LAST, VETO_ATTRIBUTE, diskless_attribute, promotion_limit_attribute};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, tree};
use crate::scheduler::is_true;
use crate::state::ClusterState;
use crate::state::catalog::{copy_set, holder, is_in_sync};
use crate::state::grants::reach::Reach;
use crate::state::grants::{CopyRecord, Record};
use crate::state::history::SHUTDOWN_ATTRIBUTE;
use crate::status::{Status, is_active};

const HOLDER: u32 = 1010;
const IN_SYNC: u32 = 1000;
/// Lower than a copy's score, because every read of a diskless Primary uses the network.
const DISKLESS: u32 = 500;
/// Added to the scores above while a member of the in-sync set has restarted, and so may lack unflushed writes.
const NOT_RESTARTED_BONUS: u32 = 998_000;
const RESTARTED: u32 = 10;
/// The score of a diskless host that could read only from restarted members.
const DISKLESS_ON_RESTARTED: u32 = 5;

const DISKLESS_NOTE: &str = "it has no copy, and can serve from those in its site";
const NO_SOURCE_NOTE: &str = "it has no copy, and reaches no up-to-date one in its site";
const ASYNCHRONOUS_NOTE: &str = "its copy is asynchronous (to change the site: shimai volume move-site)";
const OTHER_SITE_NOTE: &str = "the volume is moving to another site";
const CUT_OFF_NOTE: &str = "its replication links reach fewer copies than writes need";
const LEAVING_NOTE: &str = "the node is being removed from the volume";
const COLOCATION_NOTE: &str = "it has no in-sync copy of a colocated volume";
pub(crate) const NO_HOST_NOTE: &str = "the node is not a host of the volume";
pub(crate) const TOO_FEW_COPIES_NOTE: &str = "its site has fewer online copies than writes need";

/// The name of the derived node attribute that explains a promotion score which the two-copy rules do not explain.
pub(crate) fn note_attribute(service: &str) -> String {
    format!("#promotion-{service}")
}

/// Whether a node can be promoted.
#[derive(Clone, Copy)]
struct Verdict {
    /// `None` forbids the promotion.
    score: Option<u32>,
    note: Option<&'static str>,
    /// Whether any other node that can be promoted is preferred.
    is_last: bool,
}

impl Verdict {
    fn never(note: Option<&'static str>) -> Self {
        Self { score: None, note, is_last: false }
    }
}

/// An enabled volume that a mandatory colocation binds to another one.
pub(crate) struct ColocatedVolume {
    pub(crate) name: String,
    /// Whether it is the primary of the colocation, and so decides where both are served.
    pub(crate) decides: bool,
}

impl ColocatedVolume {
    /// The volumes that must be served on the same node as `resource`.
    pub(crate) fn all(state: &ClusterState, resource: &str) -> Vec<Self> {
        let Some(configuration) = state.configuration().map(super::compiled) else { return Vec::new() };
        let Some(own) = super::service_of(&configuration, resource) else { return Vec::new() };
        let dependents = super::dependents(&configuration);
        let depends_on = |service: &String, volume: &str| dependents.get(volume).is_some_and(|it| it.contains(service));
        let mut found = Vec::new();
        for (service, name) in super::granted_volumes(&configuration) {
            let decides = depends_on(&own, &name);
            let is_bound = name != resource && (decides || depends_on(&service, resource));
            if is_bound && super::disabled(&configuration, &service).is_none() {
                found.push(Self { name, decides });
            }
        }
        found
    }

    /// Whether a node serves this volume, has an in-sync copy of it, or is its diskless host.
    pub(crate) fn can_be_served_by(&self, state: &ClusterState, node: &str) -> bool {
        let host = copy_set(state, &self.name).and_then(|set| set.hosts.get(node));
        is_in_sync(state, &self.name, node)
            || holder(state, &self.name) == Some(node)
            || host.is_some_and(|host| host.is_diskless)
    }
}

/// What makes one host a better Primary than another. The fields are in the order of importance.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    has_reach: bool,
    is_in_site: bool,
    has_colocated_volumes: bool,
    stays: bool,
}

struct Volume<'a> {
    state: &'a ClusterState,
    status: &'a Status,
    service: &'a str,
    barred_attribute: String,
    reach_attribute: String,
    record: &'a Record,
    copies: &'a CopyRecord,
    /// Empty unless an online host is leaving.
    colocated: Vec<ColocatedVolume>,
}

/// Sets the promotion scores of `service` in `status`, which also says which nodes are online and which have no usable disk.
/// Returns false, and changes nothing, unless `resource` has a multi-copy record.
pub(crate) fn set_scores(state: &ClusterState, status: &mut Status, service: &str, resource: &str) -> bool {
    let Some(mut volume) = Volume::new(state, status, service, resource) else { return false };
    let record = volume.record;
    if record.counted.is_empty() {
        // Without any score, `why` treats the volume as new and names `primary --force`.
        return true;
    }
    if volume.copies.set.hosts.keys().any(|node| volume.is_online(node) && volume.copies.is_leaving(record, node)) {
        volume.colocated = ColocatedVolume::all(state, resource);
    }
    let best = record.counted.keys().filter(|node| volume.can_take_over(node)).map(|node| volume.rank(node)).max();
    let verdicts: Vec<Verdict> = status.nodes.keys().map(|node| volume.verdict(node, best)).collect();
    for (node, Verdict { score, note, is_last }) in status.nodes.values_mut().zip(verdicts) {
        let score = score.map_or_else(|| OUT_OF_SYNC_SCORE.to_owned(), |score| score.to_string());
        node.attributes.insert(format!("master-{service}"), score);
        node.attributes.remove(&note_attribute(service));
        node.attributes.extend(note.map(|note| (note_attribute(service), note.to_owned())));
        node.attributes.remove(&promotion_limit_attribute(service));
        node.attributes.extend(is_last.then(|| (promotion_limit_attribute(service), PROMOTED_LAST.to_owned())));
    }
    true
}

/// True if the scheduler manages `resource`, and may promote a member that is ready to succeed its cut-off holder.
pub(crate) fn has_ready_successor(state: &ClusterState, resource: &str) -> bool {
    let Some(configuration) = state.configuration() else { return false };
    let Some(service) = super::service_of(configuration, resource) else {
        return false;
    };
    let holder = state.grants.record(resource).and_then(|record| record.holder.as_ref());
    if !holder.is_some_and(|holder| is_managed_on(configuration, &service, &holder.node)) {
        return false;
    }
    Volume::new(state, &state.status, &service, resource).is_some_and(|volume| {
        let is_ready = |node: &String| volume.reach(node) == Some(Reach::Ready(volume.record.epoch));
        volume.record.counted.keys().any(|node| is_ready(node) && volume.can_take_over(node))
    })
}

/// False if the service is unmanaged, or it, the node or the cluster is in maintenance.
fn is_managed_on(configuration: &Configuration, service: &str, node: &str) -> bool {
    let services = [tree::find(&configuration.services, service), tree::root(&configuration.services, service)];
    let mut metas = services.into_iter().flatten().map(|it| &it.meta).chain([&configuration.defaults]);
    let maintenance =
        configuration.nodes.iter().find(|it| it.name == node).and_then(|it| it.attributes.get("maintenance"));
    !configuration.options.is_maintained
        && maintenance.is_none_or(|value| !is_true(value))
        && metas.all(|meta| meta.is_managed != Some(false) && meta.is_maintained != Some(true))
}

impl<'a> Volume<'a> {
    /// `None` unless `resource` has a multi-copy record.
    fn new(state: &'a ClusterState, status: &'a Status, service: &'a str, resource: &str) -> Option<Self> {
        let (record, copies) = state.grants.record(resource).zip(state.grants.copies(resource))?;
        let barred_attribute = diskless_attribute(resource);
        let reach_attribute = Reach::attribute(resource);
        Some(Self { state, status, service, barred_attribute, reach_attribute, record, copies, colocated: Vec::new() })
    }

    fn reach(&self, node: &str) -> Option<Reach> {
        Reach::of(self.status, node, &self.reach_attribute)
    }

    /// False if the node has not shown that it reaches the minimum although it must: it, or the holder, was cut off.
    fn has_reach(&self, node: &str) -> bool {
        let epoch = self.record.epoch;
        match self.reach(node) {
            Some(Reach::CutOff(_) | Reach::Unproven) => false,
            Some(Reach::Ready(ready)) if ready == epoch => true,
            _ => !Reach::CutOff(epoch).is_published(self.status, self.copies, &self.reach_attribute),
        }
    }

    /// The verdict on `node`. `best` is the highest rank among the members that can take over.
    fn verdict(&self, node: &str, best: Option<Rank>) -> Verdict {
        let verdict = self.eligibility(node);
        let rank = self.rank(node);
        let Some(best) = best.filter(|best| verdict.score.is_some() && *best > rank) else {
            return verdict;
        };
        let note = if best.has_reach != rank.has_reach {
            CUT_OFF_NOTE
        } else if best.is_in_site != rank.is_in_site {
            OTHER_SITE_NOTE
        } else if best.has_colocated_volumes != rank.has_colocated_volumes {
            COLOCATION_NOTE
        } else {
            LEAVING_NOTE
        };
        Verdict { note: Some(note), is_last: true, ..verdict }
    }

    /// The rank of a host. A higher rank takes the role.
    fn rank(&self, node: &str) -> Rank {
        Rank {
            has_reach: self.has_reach(node),
            is_in_site: self.copies.set.site_of(node) == Some(self.copies.set.site),
            has_colocated_volumes: self.colocated.iter().all(|it| it.can_be_served_by(self.state, node)),
            stays: !self.copies.is_leaving(self.record, node),
        }
    }

    /// The verdict on `node` without regard to better hosts.
    fn eligibility(&self, node: &str) -> Verdict {
        let set = &self.copies.set;
        let Some(host) = set.hosts.get(node) else { return Verdict::never(Some(NO_HOST_NOTE)) };
        let sources =
            || self.copies.members_in(self.record, host.site).filter(|it| self.is_online(it) && self.is_fit(it));
        if host.is_diskless && (!self.is_fit(node) || sources().next().is_none()) {
            return Verdict::never(Some(NO_SOURCE_NOTE));
        }
        let is_holder = self.state.start_of(node).is_some_and(|latest| self.record.is_held_by(node, latest));
        // A holder that has lost its disk continues on another copy, and releases the grant itself if it cannot.
        if !host.is_diskless && !is_holder && !self.record.counted.contains_key(node) {
            let is_asynchronous = host.site != set.site && host.site != self.copies.serving_site(self.record);
            return Verdict::never(is_asynchronous.then_some(ASYNCHRONOUS_NOTE));
        }

        if !self.is_fit(node) || !is_holder && self.has_attribute(node, VETO_ATTRIBUTE) {
            return Verdict::never(None);
        }
        let online = set.copies().filter(|(other, it)| it.site == host.site && self.is_online(other));
        if !is_holder && online.count() < self.copies.minimum(host.site) {
            return Verdict::never(Some(TOO_FEW_COPIES_NOTE));
        }
        let has_any_restarted = self.record.counted.keys().any(|member| self.has_restarted(member));
        let bonus = if has_any_restarted { NOT_RESTARTED_BONUS } else { 0 };
        let score = match (is_holder, host.is_diskless) {
            (true, _) => HOLDER + bonus,
            (false, true) if sources().all(|source| self.has_restarted(source)) => DISKLESS_ON_RESTARTED,
            (false, true) => DISKLESS + bonus,
            (false, false) if self.has_restarted(node) => RESTARTED,
            (false, false) => IN_SYNC + bonus,
        };
        Verdict { score: Some(score), note: host.is_diskless.then_some(DISKLESS_NOTE), is_last: false }
    }

    /// True if this member could be promoted without losing a write. Only then may it cost another host the role.
    fn can_take_over(&self, node: &str) -> bool {
        let Some(status) = self.status.nodes.get(node).filter(|status| status.is_member) else { return false };
        let is_running = status.history.get(self.service).is_some_and(|records| is_active(records));
        let is_allowed = self.state.configuration().is_none_or(|configuration| self.is_allowed(configuration, node));
        is_running && is_allowed && !self.has_restarted(node) && self.eligibility(node).score.is_some()
    }

    /// False if the node is in standby or maintenance or shuts down, or a location constraint bans the volume or its promotion.
    fn is_allowed(&self, configuration: &Configuration, node: &str) -> bool {
        let configured = configuration.nodes.iter().find(|it| it.name == node).map(|it| &it.attributes);
        let transient = self.status.nodes.get(node).map(|it| &it.attributes);
        let is_set = |name: &str| {
            let mut values = configured.into_iter().chain(transient).filter_map(|attributes| attributes.get(name));
            values.any(|value| is_true(value))
        };
        let mut bans =
            configuration.locations.iter().filter(|it| it.node == node && it.score == Score::NEVER).peekable();
        let root = bans.peek().and_then(|_| tree::root(&configuration.services, self.service));
        let is_banned = bans.any(|ban| ban.service == self.service || root.is_some_and(|root| ban.service == root.id));
        !(is_banned || is_set("standby") || is_set("maintenance") || self.has_attribute(node, SHUTDOWN_ATTRIBUTE))
    }

    /// False if the node has reported that it cannot serve, or its daemon has released a grant as unfit.
    fn is_fit(&self, node: &str) -> bool {
        let is_unfit = self.record.unfit.get(node).is_some_and(|unfit| self.state.start_of(node) == Some(*unfit));
        !is_unfit && !self.has_attribute(node, &self.barred_attribute)
    }

    /// True if the daemon of a member has restarted since it joined the in-sync set.
    fn has_restarted(&self, member: &str) -> bool {
        self.record.counted.get(member).copied() != self.state.start_of(member)
    }

    fn is_online(&self, node: &str) -> bool {
        self.status.nodes.get(node).is_some_and(|status| status.is_member)
    }

    fn has_attribute(&self, node: &str, name: &str) -> bool {
        self.status.nodes.get(node).is_some_and(|status| status.attributes.contains_key(name))
    }
}

#[cfg(test)]
mod tests;
