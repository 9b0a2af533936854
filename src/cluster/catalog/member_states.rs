//! Changes the [state of a node](MemberState), and decides what follows from it for new and for lost copies.
//!
//! Not here: moving the copies (`evacuation`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::change_copies::check_site_is_known;
use super::copy_health::has_failed_copy;
use super::create::check_node;
use super::{Edit, MemberState, Volume, VolumeCopy, end_request, is_online, member_state, running_evacuations};
use crate::state::ClusterState;
use crate::state::catalog::members::{Absence, MemberRecord, current_record};
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::advice::StorageAction;
use shimai_model::error_kind::ErrorKind;

/// How long a new leader observes a loss itself before it relies on the recorded time. After a power failure the nodes start
/// minutes apart, and their clocks may be wrong.
const OBSERVATION_MIN: Duration = Duration::from_secs(300);

/// `rebuild-after` unless an operator has set it. It is longer than a reboot or an upgrade takes.
const REBUILD_AFTER_DEFAULT: Duration = Duration::from_secs(30 * 60);

/// The node attribute of a member to which the Kubernetes controllers have applied their selector of storage nodes. While any member
/// has it, the others get no copies: a waiting rebuild would use a new member before its state is set.
const SELECTOR_ATTRIBUTE: &str = "kubernetes-selector";

/// The records as the leader has to store them at the time `now`.
pub(super) fn due_records(state: &ClusterState, now: Timestamp) -> BTreeMap<String, MemberRecord> {
    let catalog = &state.catalog;
    let mut records = BTreeMap::new();
    let offline = state.status.nodes.keys().filter(|node| !is_online(state, node));
    for node in catalog.members.keys().chain(offline) {
        let hosted = || catalog.volumes.values().filter(|volume| volume.host(node).is_some());
        let mut record = current_record(state, node);
        if !is_online(state, node)
            && (matches!(record.absence, Some(Absence::Restarting { .. }))
                || catalog
                    .volumes
                    .iter()
                    .any(|(name, it)| it.host(node).is_some() && rebuild_limit(state, name, it).is_some()))
        {
            record.offline_since.get_or_insert(now);
        }
        if !state.members.contains_key(node) {
            record.absence.take_if(|absence| matches!(absence, Absence::Restarting { .. }));
        }
        if state.members.contains_key(node) || hosted().next().is_some() {
            store(&mut records, node, record);
        }
    }
    records
}

fn store(records: &mut BTreeMap<String, MemberRecord>, node: &str, record: MemberRecord) {
    match record == (MemberRecord { member: record.member, ..MemberRecord::default() }) {
        true => records.remove(node),
        false => records.insert(node.to_owned(), record),
    };
}

/// Plans `node state`. The states `storing` and `attach-only` cancel an evacuation.
///
/// # Errors
/// The name is not that of a node, an online node would be gone, or a leaving node would restart.
pub fn set_member_state(edit: &mut Edit<'_>, node: &str, wanted: MemberState) -> Result<(), Error> {
    let state = edit.state;
    let mut record = current_record(edit.state, node);
    check_node(state, node).or_else(|error| if error.kind == ErrorKind::Unavailable { Ok(()) } else { Err(error) })?;
    match wanted {
        MemberState::Storing | MemberState::AttachOnly => {
            cancel_evacuation(edit, node);
            (record.is_attach_only, record.absence) = (wanted == MemberState::AttachOnly, None);
        }
        MemberState::Restarting => {
            check_stays(state, node)?;
            record.absence = Some(Absence::Restarting { daemon: state.start_of(node) });
        }
        MemberState::Leaving => record.absence = Some(Absence::Leaving),
        MemberState::Gone if is_online(state, node) => {
            let message = format!("{node} is online, so it is not gone");
            return Err(Error::new(message).advise(StorageAction::SetLeaving { node: node.into() }));
        }
        MemberState::Gone => record.absence = Some(Absence::Gone),
    }
    store(&mut edit.catalog.members, node, record);
    Ok(())
}

/// Returns a node to the state that it had before its evacuation. A copy that is being moved still moves.
pub(super) fn cancel_evacuation(edit: &mut Edit<'_>, node: &str) {
    for (_, request) in running_evacuations(edit.state).filter(|(evacuated, _)| *evacuated == node) {
        end_request(edit, request.id, Err(Error::of(ErrorKind::Failed, "the evacuation was cancelled")));
    }
    let mut record = current_record(edit.state, node);
    record.absence.take_if(|absence| matches!(absence, Absence::Leaving | Absence::Gone));
    store(&mut edit.catalog.members, node, record);
}

/// Refuses to give anything to a node that is leaving or gone.
pub(super) fn check_stays(state: &ClusterState, node: &str) -> Result<(), Error> {
    let Some(found) = member_state(state, node).filter(|it| it.is_departing()).map(MemberState::name) else {
        return Ok(());
    };
    let message = format!("{node} has the state {found}, so it gives up its volumes");
    Err(Error::new(message).advise(StorageAction::SetStoring { node: node.into() }))
}

/// Refuses a new copy on a node whose state allows none.
pub(super) fn check_stores(state: &ClusterState, node: &str) -> Result<(), Error> {
    check_stays(state, node)?;
    if current_record(state, node).is_attach_only {
        let message = format!("{node} only attaches volumes, and gets no copies");
        return Err(Error::new(message).advise(StorageAction::SetStoring { node: node.into() }));
    }
    let nodes = state.configuration().into_iter().flat_map(|it| &it.nodes);
    let mut checked = nodes
        .filter(|it| it.attributes.contains_key(SELECTOR_ATTRIBUTE) && state.members.contains_key(&it.name))
        .peekable();
    if checked.peek().is_some() && checked.all(|it| it.name != node) {
        let message = format!("the Kubernetes controllers have not decided yet whether {node} stores copies");
        return Err(Error::of(ErrorKind::Unavailable, message).next("status"));
    }
    Ok(())
}

impl Volume {
    /// How `rebuild-after=off` is stored: as 100 years, which every release understands.
    pub const NO_REBUILD_SECONDS: u64 = 36_500 * 24 * 3600;

    /// The value of the option `rebuild-after`, if an operator has set it.
    #[must_use]
    pub fn rebuild_after_option(&self) -> Option<String> {
        let seconds = self.rebuild_after_seconds?;
        Some(if seconds < Self::NO_REBUILD_SECONDS { super::format_interval(seconds) } else { "off".into() })
    }
}

/// How long a copy may be lost before the leader replaces it.
///
/// The default applies only where the cluster can choose the new place itself, so that it never causes a warning about a missing
/// node. It leaves out adopted disks, whose successors would be in a pool that no operator has chosen.
fn rebuild_limit(state: &ClusterState, name: &str, volume: &Volume) -> Option<Duration> {
    if let Some(seconds) = volume.rebuild_after_seconds {
        return (seconds < Volume::NO_REBUILD_SECONDS).then(|| Duration::from_secs(seconds));
    }
    let can_move = |(old, copy): (&String, &VolumeCopy)| {
        let is_spare = |node: &String| {
            volume.host(node).is_none()
                && copy.disk.pool.as_ref().is_some_and(|pool| state.catalog.has_pool_on(pool, node))
                && check_node(state, node).is_ok()
                && check_stores(state, node).is_ok()
        };
        state.members.keys().any(is_spare) && check_site_is_known(state, name, old).is_ok()
    };
    (volume.copies.len() > 1 && volume.copies.iter().all(can_move)).then_some(REBUILD_AFTER_DEFAULT)
}

/// How long a leader observes a lost copy before it replaces that copy. `None` unless the copy is lost and `rebuild-after` applies.
///
/// A disk that is still in the in-sync set is not lost: it may be the last good copy.
#[must_use]
pub fn rebuild_delay(
    state: &ClusterState,
    (name, volume): (&str, &Volume),
    node: &str,
    now: Timestamp,
) -> Option<Duration> {
    if is_online(state, node) {
        return has_failed_copy(state, name, node).then(|| rebuild_limit(state, name, volume))?;
    }
    let limit = rebuild_limit(state, name, volume)?;
    let has_expired =
        current_record(state, node).offline_since.is_some_and(|since| now.0.saturating_sub(since.0) >= limit.as_secs());
    (member_state(state, node) != Some(MemberState::Restarting))
        .then(|| if has_expired { limit.min(OBSERVATION_MIN) } else { limit })
}
