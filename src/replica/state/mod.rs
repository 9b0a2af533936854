//! The state of one volume with one peer, and the rules for changing it.
//!
//! A change affects several states at once (role, disks, connection), so it is a transaction: copy, change, *sanitize*
//! (implicit corrections), *validate* (static rules, then transition rules), commit. Rules and numbers are DRBD 8.4's
//! (drbd-semantics, "Static validity", "Transition rules", "Implicit corrections").
//!
//! `rules::pair` handles the side effects of a change, and decides when the peer must agree.

mod attach;
mod connection;
mod detach;
pub(super) mod disk_record;
mod effects;
mod hand_over;
mod hung_disk;
pub(super) mod known_generations;
pub(super) mod promotion;
pub(super) mod resume;
pub(super) mod tenure;
pub(super) mod tracking;

use shimai_control::refusal::StateRefusal;
use shimai_model::state::{ConnectionState, DiskState, Role, StateWord};

use super::settings::Fencing;

/// DRBD's state of one volume towards one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct View {
    pub(super) role: Role,
    pub(super) peer: Role,
    pub(super) conn: ConnectionState,
    pub(super) disk: DiskState,
    pub(super) pdsk: DiskState,
    /// Resync paused here by the operator.
    pub(super) user_isp: bool,
    /// Resync paused by the peer.
    pub(super) peer_isp: bool,
    /// Resync paused because it is to come after another one (`resync-after`).
    pub(super) aftr_isp: bool,
    /// I/O frozen by the operator.
    pub(super) susp: bool,
    /// I/O frozen because no data is reachable.
    pub(super) susp_nod: bool,
    /// I/O frozen until it is known that the peer is not in use.
    pub(super) susp_fen: bool,
}

/// The inputs of the state rules other than the states themselves.
#[derive(Clone, Copy, Debug)]
pub(super) struct Constraints {
    pub(super) allow_two_primaries: bool,
    pub(super) openers: u32,
    pub(super) suspend_without_data: bool,
    /// The fencing policy, or `DontCare` without a local disk.
    pub(super) fencing: Fencing,
    /// Another volume of the resource sees the peer as Primary.
    other_volume_peer_primary: bool,
    /// True if the pending resync covers only space added by a resize. The target has every write and new ones are
    /// mirrored, so it keeps its disk state in WFSyncUUID. If it were Outdated, losing the source's disk would leave
    /// only an outdated replica.
    differs_in_added_only: bool,
    /// A Consistent disk beside a node without one stays Consistent: that node's record decides whether it is current.
    uses_last_disk: bool,
}

/// Whether a state change has already happened or is only requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The change has happened, so only the hard transition rules apply.
    Forced,
    /// The change is requested, so any rule may refuse it.
    Requested,
}

impl View {
    /// Encodes the state as DRBD's state word for the wire.
    pub(super) fn word(self) -> StateWord {
        StateWord::default()
            .with_role(self.role.number())
            .with_peer(self.peer.number())
            .with_conn(self.conn.number())
            .with_disk(sent(self.disk).number())
            .with_pdsk(self.pdsk.number())
            .with_susp(self.susp.into())
            .with_aftr_isp(self.aftr_isp.into())
            .with_peer_isp(self.peer_isp.into())
            .with_user_isp(self.user_isp.into())
            .with_susp_nod(self.susp_nod.into())
            .with_susp_fen(self.susp_fen.into())
    }

    /// This state with the peer's disk Outdated. An Inconsistent disk stays Inconsistent, which is worse. A missing
    /// disk becomes Outdated, since after the disconnect it would otherwise count as possibly newer.
    pub(super) fn with_outdated_peer(self) -> Self {
        let pdsk = if self.pdsk == DiskState::Inconsistent { self.pdsk } else { DiskState::Outdated };
        Self { pdsk, ..self }
    }

    /// Whether writes of an application go to the peer as data.
    pub(super) fn replicates(self) -> bool {
        self.conn >= ConnectionState::Connected
            && (self.pdsk == DiskState::UpToDate
                || (self.pdsk >= DiskState::Inconsistent
                    && self.pdsk != DiskState::Unknown
                    && (ConnectionState::WfBitMapT..ConnectionState::Ahead).contains(&self.conn)))
    }

    /// Whether writes are announced as out of sync instead of being sent.
    pub(super) fn announces_out_of_sync(self) -> bool {
        matches!(self.conn, ConnectionState::WfBitMapS | ConnectionState::Ahead)
    }
}

/// The disk state to report to the peer: Attaching is sent as Diskless.
fn sent(disk: DiskState) -> DiskState {
    if disk == DiskState::Attaching { DiskState::Diskless } else { disk }
}

/// Sanitizes and validates a state change. Returns the resulting state or DRBD's refusal code.
pub(super) fn transition(old: View, wanted: View, rules: Constraints, origin: Origin) -> Result<View, StateRefusal> {
    let new = sanitize(old, wanted, rules);
    if new == old {
        return Ok(new);
    }
    if origin == Origin::Requested {
        if let Some(refusal) = static_refusal(new, rules) {
            // A change is allowed if the old state already violated the same rule.
            if static_refusal(old, rules) != Some(refusal) {
                return Err(refusal);
            }
        }
        if let Some(refusal) = soft_refusal(old, new) {
            return Err(refusal);
        }
    }
    hard_refusal(old, new).map_or(Ok(new), Err)
}

/// Implicit corrections, applied to every new state.
fn sanitize(old: View, mut new: View, rules: Constraints) -> View {
    use ConnectionState as C;
    use DiskState as D;
    if new.conn < C::Connected {
        new.peer_isp = false;
        new.peer = Role::Unknown;
        if new.pdsk > D::Unknown || new.pdsk < D::Inconsistent {
            new.pdsk = D::Unknown;
        }
    }
    if new.conn > C::Connected && (new.disk <= D::Failed || new.pdsk <= D::Failed) {
        new.conn = C::Connected;
    }
    if matches!(new.conn, C::VerifyS | C::VerifyT) && (new.disk != D::UpToDate || new.pdsk != D::UpToDate) {
        // Only UpToDate disks are verified. Unlike in DRBD, a verify must not make an old disk UpToDate.
        new.conn = C::Connected;
    }
    if new.conn >= C::Connected && new.conn < C::Ahead {
        // Two disks that need no resync are both UpToDate. Exceptions: a target whose resync was aborted before it
        // began still needs one, and an old disk beside a diskless node has not been compared with anything.
        let undecided = |old_disk, new_disk, other| {
            let needs_comparison = new_disk == D::Outdated || rules.uses_last_disk;
            (old.conn >= C::Connected && old_disk == new_disk) || (needs_comparison && other < D::Negotiating)
        };
        let [disk, pdsk] = [new.disk, new.pdsk];
        let is_unconfirmed = |disk| matches!(disk, D::Consistent | D::Outdated);
        if is_unconfirmed(disk) && new.conn != C::WfBitMapT && !undecided(old.disk, disk, pdsk) {
            new.disk = D::UpToDate;
        }
        if is_unconfirmed(pdsk) && new.conn != C::WfBitMapS && !undecided(old.pdsk, pdsk, disk) {
            new.pdsk = D::UpToDate;
        }
    }
    new = pause(new);
    let is_equivalent = rules.differs_in_added_only && new.conn == C::WfSyncUuid;
    if let Some((disk, pdsk)) = bounds(new.conn).filter(|_| !is_equivalent) {
        new.disk = new.disk.clamp(disk.0, disk.1);
        new.pdsk = new.pdsk.clamp(pdsk.0, pdsk.1);
    }
    let lost_data = new.disk < D::UpToDate && new.pdsk < D::UpToDate;
    let had_data = old.role != Role::Primary || old.disk == D::UpToDate || old.pdsk == D::UpToDate;
    if rules.suspend_without_data && new.role == Role::Primary && lost_data && had_data {
        new.susp_nod = true;
    }
    let lost_peer = |view: View| view.role == Role::Primary && view.conn < C::Connected && view.pdsk > D::Outdated;
    if rules.fencing == Fencing::ResourceAndStonith && lost_peer(new) && !lost_peer(old) {
        new.susp_fen = true;
    }
    new
}

/// Switches between the Sync and PausedSync states according to the pause flags.
fn pause(mut new: View) -> View {
    use ConnectionState as C;
    let held = new.user_isp || new.peer_isp || new.aftr_isp;
    new.conn = match (new.conn, held) {
        (C::SyncSource, true) => C::PausedSyncS,
        (C::SyncTarget, true) => C::PausedSyncT,
        (C::PausedSyncS, false) => C::SyncSource,
        (C::PausedSyncT, false) => C::SyncTarget,
        (conn, _) => conn,
    };
    new
}

type Range = (DiskState, DiskState);

/// The ranges of local and peer disk states that a connection state allows.
fn bounds(conn: ConnectionState) -> Option<(Range, Range)> {
    use ConnectionState as C;
    use DiskState as D;
    const CURRENT: Range = (D::UpToDate, D::UpToDate);
    Some(match conn {
        C::WfBitMapT | C::PausedSyncT | C::StartingSyncT | C::WfSyncUuid | C::Behind => {
            ((D::Inconsistent, D::Outdated), CURRENT)
        }
        C::SyncTarget => ((D::Inconsistent, D::Inconsistent), CURRENT),
        C::WfBitMapS | C::PausedSyncS | C::StartingSyncS | C::Ahead => (CURRENT, (D::Inconsistent, D::Consistent)),
        C::SyncSource => (CURRENT, (D::Inconsistent, D::Inconsistent)),
        _ => return None,
    })
}

/// Checks the static validity of a state. The first violated rule decides.
fn static_refusal(new: View, rules: Constraints) -> Option<StateRefusal> {
    use ConnectionState as C;
    use DiskState as D;
    use StateRefusal as R;
    let primary = new.role == Role::Primary;
    let syncing = new.conn > C::Connected;
    let source = matches!(new.conn, C::Connected | C::WfBitMapS | C::SyncSource | C::PausedSyncS);
    let starting = matches!(new.conn, C::StartingSyncS | C::StartingSyncT);
    let fences = rules.fencing != Fencing::DontCare;
    let rows = [
        (primary && new.peer == Role::Primary && !rules.allow_two_primaries, R::TwoPrimaries),
        (primary && rules.other_volume_peer_primary && !rules.allow_two_primaries, R::OtherVolumePeerPrimary),
        (new.role == Role::Secondary && rules.openers > 0, R::DeviceInUse),
        (primary && new.conn < C::Connected && new.disk < D::UpToDate, R::NoUpToDateDisk),
        (fences && primary && new.conn < C::Connected && new.pdsk >= D::Unknown, R::PrimaryNop),
        (primary && new.disk <= D::Inconsistent && new.pdsk <= D::Inconsistent, R::NoUpToDateDisk),
        (syncing && new.disk < D::Inconsistent, R::NoLocalDisk),
        (syncing && new.pdsk < D::Inconsistent, R::NoRemoteDisk),
        (syncing && new.disk < D::UpToDate && new.pdsk < D::UpToDate, R::NoUpToDateDisk),
        (source && new.disk == D::Outdated && new.pdsk >= D::Negotiating, R::ConnectedOutdates),
        (primary && new.disk < D::UpToDate && new.pdsk < D::UpToDate, R::NoUpToDateDisk),
        (starting && new.pdsk == D::Unknown, R::NeedConnection),
        (new.conn >= C::Connected && new.pdsk == D::Unknown, R::ConnectedOutdates),
    ];
    rows.into_iter().find(|(broken, _)| *broken).map(|(_, refusal)| refusal)
}

/// Checks the transition rules for requested changes. The last matching row decides.
fn soft_refusal(old: View, new: View) -> Option<StateRefusal> {
    use ConnectionState as C;
    use DiskState as D;
    use StateRefusal as R;
    let to = |conn: C| new.conn == conn && old.conn != conn;
    let starting = to(C::StartingSyncS) || to(C::StartingSyncT);
    let verifying = to(C::VerifyS) || to(C::VerifyT);
    let promoting = new.role == Role::Primary && old.role != Role::Primary;
    let half_synced = new.pdsk == D::UpToDate && new.disk != D::UpToDate && new.disk != D::Diskless;
    let rows = [
        (starting && old.conn > C::Connected, R::ResyncRunning),
        (new.conn == C::Disconnecting && old.conn == C::StandAlone, R::AlreadyStandAlone),
        (to(C::Disconnecting) && old.conn == C::Unconnected, R::InTransientState),
        (new.disk > D::Attaching && old.disk == D::Diskless, R::IsDiskless),
        (to(C::WfConnection) && old.conn < C::Unconnected, R::NoNetConfig),
        (new.disk == D::Outdated && old.disk < D::Outdated && old.disk != D::Attaching, R::LowerThanOutdated),
        (promoting && half_synced && new.conn >= C::Connected && new.conn <= C::WfSyncUuid, R::InTransientState),
        (verifying && old.conn < C::Connected, R::NeedConnection),
        (verifying && old.conn > C::Connected, R::ResyncRunning),
        (starting && old.conn < C::Connected, R::NeedConnection),
    ];
    rows.into_iter().rev().find(|(broken, _)| *broken).map(|(_, refusal)| refusal)
}

/// Checks the transition rules that apply even to changes that have already happened.
fn hard_refusal(old: View, new: View) -> Option<StateRefusal> {
    use ConnectionState as C;
    use StateRefusal as R;
    if old.conn == new.conn {
        return None;
    }
    let rows = [
        (old.conn == C::StandAlone && new.conn == C::Disconnecting, R::AlreadyStandAlone),
        (old.conn == C::StandAlone && new.conn != C::Unconnected, R::NeedConnection),
        (old.conn < C::WfReportParams && new.conn >= C::Connected, R::NeedConnection),
        (old.conn == C::Disconnecting && new.conn != C::StandAlone, R::InTransientState),
    ];
    rows.into_iter().find(|(broken, _)| *broken).map(|(_, refusal)| refusal)
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: Constraints = Constraints {
        allow_two_primaries: false,
        openers: 0,
        suspend_without_data: false,
        fencing: Fencing::DontCare,
        other_volume_peer_primary: false,
        differs_in_added_only: false,
        uses_last_disk: false,
    };

    fn connected() -> View {
        View {
            role: Role::Secondary,
            peer: Role::Secondary,
            conn: ConnectionState::Connected,
            disk: DiskState::UpToDate,
            pdsk: DiskState::UpToDate,
            user_isp: false,
            peer_isp: false,
            aftr_isp: false,
            susp: false,
            susp_nod: false,
            susp_fen: false,
        }
    }

    fn request(old: View, new: View) -> Result<View, StateRefusal> {
        transition(old, new, RULES, Origin::Requested)
    }

    #[test]
    fn promotion_is_refused_where_the_rules_say_so() {
        let old = connected();
        let primary = View { role: Role::Primary, ..old };
        assert_eq!(request(old, primary).map(|v| v.role), Ok(Role::Primary));
        let other = View { peer: Role::Primary, ..old };
        assert_eq!(request(other, View { role: Role::Primary, ..other }), Err(StateRefusal::TwoPrimaries));
        let fresh = View { disk: DiskState::Inconsistent, pdsk: DiskState::Inconsistent, ..old };
        assert_eq!(request(fresh, View { role: Role::Primary, ..fresh }), Err(StateRefusal::NoUpToDateDisk));
        let alone = View { conn: ConnectionState::WfConnection, disk: DiskState::Consistent, ..old };
        assert_eq!(request(alone, View { role: Role::Primary, ..alone }), Err(StateRefusal::NoUpToDateDisk));
    }

    #[test]
    fn demotion_is_refused_while_the_device_is_open() {
        let old = View { role: Role::Primary, ..connected() };
        let rules = Constraints { openers: 1, ..RULES };
        let new = View { role: Role::Secondary, ..old };
        assert_eq!(transition(old, new, rules, Origin::Requested), Err(StateRefusal::DeviceInUse));
    }

    #[test]
    fn lost_link_makes_peer_state_unknown_unless_inconsistent() {
        let new = View { conn: ConnectionState::NetworkFailure, ..connected() };
        let new = transition(connected(), new, RULES, Origin::Forced).unwrap();
        assert_eq!((new.peer, new.pdsk), (Role::Unknown, DiskState::Unknown));
        let target = View { conn: ConnectionState::SyncSource, pdsk: DiskState::Inconsistent, ..connected() };
        let new = transition(target, View { conn: ConnectionState::Timeout, ..target }, RULES, Origin::Forced).unwrap();
        assert_eq!(new.pdsk, DiskState::Inconsistent, "what is known to be bad is remembered");
    }

    #[test]
    fn outdated_disk_stays_outdated_beside_a_diskless_peer() {
        let alone = View { conn: ConnectionState::WfReportParams, disk: DiskState::Outdated, ..connected() };
        let connected_view = View { conn: ConnectionState::Connected, pdsk: DiskState::Diskless, ..alone };
        assert_eq!(request(alone, connected_view).map(|view| view.disk), Ok(DiskState::Outdated));
        let mirror = View { disk: DiskState::Diskless, pdsk: DiskState::Outdated, ..connected_view };
        assert_eq!(transition(alone, mirror, RULES, Origin::Forced).map(|view| view.pdsk), Ok(DiskState::Outdated));
        let compared = View { pdsk: DiskState::UpToDate, ..connected_view };
        assert_eq!(request(alone, compared).map(|view| view.disk), Ok(DiskState::UpToDate));
    }

    #[test]
    fn verify_requires_connected_state_and_two_uptodate_disks() {
        use ConnectionState::{Connected, SyncSource, VerifyS, VerifyT, WfConnection};
        let old = connected();
        let verifying = View { conn: VerifyS, ..old };
        assert_eq!(request(old, verifying).map(|view| view.conn), Ok(VerifyS));
        for (conn, refusal) in [
            (WfConnection, StateRefusal::NeedConnection),
            (SyncSource, StateRefusal::ResyncRunning),
            (VerifyT, StateRefusal::ResyncRunning),
        ] {
            assert_eq!(request(View { conn, ..old }, verifying), Err(refusal), "{conn}");
        }
        for conn in [VerifyS, VerifyT] {
            let during = View { conn, ..old };
            let ours = View { disk: DiskState::Inconsistent, ..during };
            let theirs = View { pdsk: DiskState::Inconsistent, ..during };
            for worse in [ours, theirs] {
                let stopped = View { conn: Connected, ..worse };
                assert_eq!(transition(during, worse, RULES, Origin::Forced), Ok(stopped));
            }
        }
    }

    #[test]
    fn pause_flag_pauses_and_resumes_a_resync() {
        let source = View { conn: ConnectionState::SyncSource, pdsk: DiskState::Inconsistent, ..connected() };
        let paused = transition(source, View { user_isp: true, ..source }, RULES, Origin::Forced).unwrap();
        assert_eq!(paused.conn, ConnectionState::PausedSyncS);
        let resumed = transition(paused, View { user_isp: false, ..paused }, RULES, Origin::Forced).unwrap();
        assert_eq!(resumed.conn, ConnectionState::SyncSource);
    }
}
