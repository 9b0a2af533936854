//! Starts and stops one Raft instance, with its transport and background tasks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use openraft::Raft;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::network::Network;
use super::newcomers::with_newcomers;
use super::verification::Verification;
use super::{Channels, Inner, Settings, StartError};
use crate::heartbeat::HeartbeatSignal;
use crate::identity::{Identity, TlsSettings};
use crate::store::{Store, is_unverified};
use crate::transport::{LocalIdentity, Transport};
use shimai_cluster::state::{Entry, Member, Refusal};
use shimai_io::alarm::Alarm;
use shimai_io::task::boxed;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_model::time::Instant;

/// The member's Raft instance and its tasks, for one membership epoch.
pub(super) struct RaftInstance {
    pub(super) inner: Arc<Inner>,
    pub(super) tasks: JoinSet<()>,
}

impl RaftInstance {
    /// Starts Raft, the transport and the background tasks for the store's membership epoch.
    pub(super) async fn start(
        settings: Settings,
        store: Store,
        channels: Channels,
        since: Option<Instant>,
    ) -> Result<Self, StartError> {
        let identity = Identity::read(&settings.folder)?;
        let tls = TlsSettings::new(&identity)?;
        let config = Arc::new(settings.timing.raft_config()?);
        let Store { log, machine, header: head } = store;
        let incarnation = *head.starts.last().expect("opening counts a start");
        let local_identity = LocalIdentity {
            node: head.node.clone(),
            number: head.number,
            epoch: head.epoch,
            starts: head.starts.clone(),
        };
        let heartbeat = settings.timing.heartbeat;
        let superseded = channels.is_superseded.clone();
        let listen = channels.listen.current();
        let (transport, requests) = Transport::start(
            tls,
            local_identity,
            &listen,
            heartbeat,
            superseded,
            log.is_stalled(),
            channels.streams.clone(),
        )?;
        let transport = Arc::new(transport);
        let state = machine.state();
        let index = machine.index();
        let (members, directory) = watch::channel(BTreeMap::new());
        let is_suspended = Arc::<AtomicBool>::default();
        let network = Network {
            transport: Arc::clone(&transport),
            members: directory,
            timing: settings.timing,
            state: state.clone(),
            is_suspended: Arc::clone(&is_suspended),
            has_majority: channels.has_quorum.subscribe(),
            number: head.number,
            log: log.clone(),
            candidacy: Arc::default(),
        };
        let candidacy = Arc::clone(&network.candidacy);
        let alarm = Alarm::new().map_err(StartError::Thread)?;
        let ticks = Arc::<HeartbeatSignal>::default();
        let raft =
            Arc::clone(&ticks).scope(Raft::new(head.number, config, network, log.clone(), machine.clone())).await;
        let raft = raft.map_err(|error| StartError::Log(Box::new(error)))?;
        // No peer is accepted before this. Until the log has caught up, use the member list from the time of joining.
        let known = state.current().members.clone();
        let known = if has_reached(&known, head.number) { known } else { head.members };
        transport.require_catalog_of(&state.current());
        transport.update_members(&channels.new_addresses.current().added_to(&known));
        members.send_replace(known);
        let verification = watch::Sender::new(Verification::new(is_unverified(&settings.folder)));
        let inner = Arc::new(Inner {
            settings,
            node: head.node,
            number: head.number,
            epoch: head.epoch,
            incarnation,
            raft,
            runtime: tokio::runtime::Handle::current(),
            log,
            machine,
            transport,
            ticks,
            state,
            index,
            leader_contact: Mutex::default(),
            candidacy,
            confirmed: Mutex::default(),
            round_confirmed: Notify::new(),
            since,
            is_suspended,
            verification,
            lost_store: Mutex::default(),
            voter_changes: tokio::sync::Mutex::default(),
            channels,
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(boxed(Arc::clone(&inner).serve_requests(requests)));
        let (reporter, reported) = watch::channel(BTreeMap::new());
        tasks.spawn(boxed(Arc::clone(&inner).ask_for_newcomers(reporter)));
        tasks.spawn(boxed(Arc::clone(&inner).track_members(members, reported)));
        tasks.spawn(boxed(Arc::clone(&inner).track_leadership()));
        tasks.spawn(boxed(Arc::clone(&inner).control_elections()));
        tasks.spawn(boxed(Arc::clone(&inner).send_heartbeats(alarm)));
        tasks.spawn(boxed(Arc::clone(&inner).reconcile_voters()));
        tasks.spawn(boxed(Arc::clone(&inner).prune_connections()));
        tasks.spawn(boxed(Arc::clone(&inner).announce_incarnation()));
        tasks.spawn(boxed(Arc::clone(&inner).record_new_addresses()));
        tasks.spawn(boxed(Arc::clone(&inner).leave_on_failure()));
        tasks.spawn(boxed(Arc::clone(&inner).trim_history()));
        tasks.spawn(boxed(Arc::clone(&inner).compact_log()));
        tasks.spawn(boxed(Arc::clone(&inner).verify_store()));
        Ok(Self { inner, tasks })
    }
}

impl Inner {
    pub(super) async fn stop(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!("Raft did not shut down cleanly: {error}");
        }
        self.transport.close().await;
        self.log.close();
    }

    /// Keeps the transport's member list in step with the log, and with the newcomers that a peer has `reported`.
    async fn track_members(
        self: Arc<Self>,
        members: watch::Sender<BTreeMap<String, Member>>,
        mut reported: watch::Receiver<BTreeMap<String, Member>>,
    ) {
        let mut state = self.state.clone();
        let mut new_addresses = self.channels.new_addresses.subscribe();
        new_addresses.mark_changed();
        let mut known = members.current();
        let mut has_caught_up = false;
        let mut seen_number = None;
        loop {
            let latest = state.current_and_update();
            self.transport.require_catalog_of(&latest);
            has_caught_up |= has_reached(&latest.members, self.number);
            let is_new = has_caught_up && !latest.members.is_empty() && known != latest.members;
            if is_new {
                known.clone_from(&latest.members);
            }
            if seen_number.replace(latest.last_number) != Some(latest.last_number) || is_new {
                let all = with_newcomers(&known, latest.last_number, &reported.current());
                members.send_replace(all.clone());
                self.transport.update_members(&new_addresses.current().added_to(&all));
            }
            drop(latest);
            tokio::select! {
                result = state.changed() => if result.is_err() { return },
                Ok(()) = reported.changed() => seen_number = None,
                Ok(()) = new_addresses.changed() => {
                    self.transport.update_members(&new_addresses.current().added_to(&members.current()));
                }
            }
        }
    }

    /// Records this incarnation in the log. Shuts Raft down if the log has a later one, or one from a copy of this
    /// member.
    async fn announce_incarnation(self: Arc<Self>) {
        // Volumes start after this entry, and listen on the address that the log has.
        self.announce_addresses().await;
        let entry = Entry::Start { node: self.node.clone(), incarnation: self.incarnation };
        loop {
            match self.propose(entry.clone()).await {
                Ok(Ok(())) => return,
                Ok(Err(refusal @ Refusal::OldStart { .. })) => {
                    tracing::error!("this incarnation of {} cannot join: {refusal}", self.node);
                    let _ = self.raft.shutdown().await;
                    return;
                }
                Ok(Err(refusal)) => tracing::warn!("the restart of {} was refused: {refusal}", self.node),
                Err(error) => tracing::debug!("the start of {} is not written yet: {error}", self.node),
            }
            sleep(self.settings.timing.election.1).await;
        }
    }
}

/// Whether a log with these members has reached the admission of member `number`; numbers only grow. A new member
/// replays the log from the start, and an older member list could make it refuse the current leader.
fn has_reached(members: &BTreeMap<String, Member>, number: u64) -> bool {
    members.values().any(|member| member.number >= number)
}
