//! Sends the changes of the health by mail or to a webhook, tests alerts, and finds those that fail.
//!
//! Invariant: without an enabled health alert, nothing is polled.
//!
//! Not here: deciding what to send (`cluster::report::notification`), and the programs for events (`manager::alerts`).

pub(crate) mod delivery;
pub(super) mod findings;
mod mail;
pub(crate) mod trial;
mod webhook;

use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::report::notification::{self, Notification, Notifier, Origin};
use shimai_cluster::state::ClusterState;
use shimai_io::task::boxed;
use shimai_io::watched::Watched;
use shimai_io::{clock, date};
use shimai_manager::Manager;
use tokio::task::JoinSet;
use tokio::time::sleep;

use self::delivery::Delivery;
use super::health;

/// How often the sender computes the health. Each time costs one question to every member.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Sends the messages that are due while this member is the sender, until the manager stops.
pub(crate) async fn run(manager: Weak<Manager>) {
    let Some(stopped) = manager.upgrade().map(|manager| manager.stopped()) else { return };
    tokio::select! {
        () = stopped => {}
        () = watch_health(&manager) => {}
    }
}

async fn watch_health(manager: &Weak<Manager>) {
    let Some(mut states) = manager.upgrade().map(|manager| manager.consensus().state()) else { return };
    let mut notifier = Notifier::default();
    let mut deliveries = JoinSet::new();
    loop {
        states.mark_unchanged();
        let Some(current) = manager.upgrade() else { return };
        record_sent(&current, &mut notifier).await;
        let is_enabled = notification::enabled_recipients(&current.consensus().latest()).next().is_some();
        if is_enabled && is_sender(&current) {
            for due in observe(&current, &mut notifier).await {
                deliveries.spawn(boxed(deliver(Arc::clone(&current), due)));
            }
        } else {
            notifier.stand_by(&current.consensus().latest());
        }
        drop(current);
        tokio::select! {
            () = sleep(POLL_INTERVAL), if is_enabled => {}
            changed = states.changed(), if !is_enabled => if changed.is_err() { return },
            Some(Ok((notification, is_sent))) = deliveries.join_next() => match is_sent {
                true => notifier.on_sent(clock::now(), notification),
                false => notifier.on_failed(clock::now(), &notification),
            },
        }
    }
}

fn is_sender(manager: &Manager) -> bool {
    let consensus = manager.consensus();
    let leader = match consensus.has_quorum().current() {
        // A member that still replays its log does not know what was sent.
        true if manager.current_state().is_none() => return false,
        true => Some(consensus.leadership().current().leader.unwrap_or_default()),
        false => None,
    };
    notification::is_sender(&consensus.latest(), consensus.node(), leader.as_deref(), &manager.missing())
}

async fn observe(manager: &Arc<Manager>, notifier: &mut Notifier) -> Vec<Notification> {
    let health = health::as_members_report(manager).await;
    let state = manager.consensus().latest();
    notifier.observe(clock::now(), &state, &health, &origin(&state, manager.consensus().node()))
}

fn origin(state: &ClusterState, node: &str) -> Origin {
    Origin { cluster: state.name.clone(), node: node.to_owned(), time: date::date(clock::time_of_day().as_secs()) }
}

/// Commits what was sent, if there is quorum. After a failure, the next pass tries again.
async fn record_sent(manager: &Manager, notifier: &mut Notifier) {
    if !notifier.has_unrecorded() || manager.current_state().is_none() {
        return;
    }
    let committed = manager.update_catalog(|edit| {
        notifier.record(edit);
        Ok(())
    });
    match committed.await {
        Ok(()) => notifier.on_recorded(),
        Err(error) => tracing::warn!("cannot record which alerts were sent: {error}"),
    }
}

/// Tries this member, and then each other reachable one, until one has delivered the message. Returns whether one has.
async fn deliver(manager: Arc<Manager>, notification: Notification) -> (Notification, bool) {
    let Notification { alert, recipient, message, .. } = notification.clone();
    // A member that is cut off reaches no receiver either, and that failure must not remain as a finding.
    let is_failure_kept = manager.current_state().is_some();
    let mut delivery = Delivery { alert, recipient: recipient.value, message, is_failure_kept };
    let own = manager.consensus().node();
    let missing = manager.missing();
    let mut members = Vec::from_iter(manager.consensus().latest().members.keys().cloned());
    members.retain(|member| !missing.contains(member));
    members.sort_by_key(|member| member != own);
    for member in &members {
        if delivery.ask(&manager, member).await.is_ok() {
            tracing::info!(alert = delivery.alert.id, "{member} has sent: {}", delivery.message.summary);
            return (notification, true);
        }
        // Only this member tries first every time, so only its finding ends by itself when the receiver is back.
        delivery.is_failure_kept = false;
    }
    (notification, false)
}
