//! Failures inside a running daemon: the thread of a replica dies, or a resync handler fails.

use shimai_model::state::{ConnectionState, Role};
use shimai_replica::event::Command;

use crate::multi_copy::simulation::{HostId, Simulation};
use crate::profile::SECOND;

/// The interval of the daemon's thread watch.
const WATCH_INTERVAL: u64 = SECOND;

impl Simulation {
    /// Whether the daemon lists the volume as running, which it does after the death of its thread too.
    pub(super) fn is_running(&self, host: HostId) -> bool {
        self.hosts[host].replica.is_some() || self.hosts[host].tasks.volume.dead_thread.is_some()
    }

    pub(in crate::multi_copy) fn kill_thread(&mut self, host: HostId) {
        let Some(replica) = self.running(host).filter(|replica| replica.is_up()) else { return };
        let is_primary = replica.resource.role() == Role::Primary;
        self.count(if is_primary { "dead threads of a Primary" } else { "dead threads of a Secondary" });
        self.ledger.may_resync_extents = true;
        self.end_thread(host);
        // Only a new daemon and a conversion continue a promotion.
        self.hosts[host].device = Default::default();
        self.hosts[host].tasks.volume.dead_thread = Some(self.now + self.rng.below(WATCH_INTERVAL));
    }

    pub(super) fn watch_thread(&mut self, host: HostId) {
        let own = &mut self.hosts[host];
        if let (Some(at), Some(daemon)) = (&mut own.tasks.volume.dead_thread, &mut own.daemon)
            && *at <= self.now
        {
            daemon.controller.on_replica_failed(self.resource);
            (daemon.needs_look, *at) = (true, self.now + WATCH_INTERVAL);
        }
    }

    pub(in crate::multi_copy) fn does_handler_fail(&mut self, host: HostId) -> bool {
        let per_mille = self.profile.operations.handler_failures;
        let fails = self.faults.is_active && per_mille > 0 && self.rng.chance(per_mille);
        if fails {
            self.count("handlers that fail");
            self.hosts[host].tasks.volume.has_failed_handler = true;
        }
        fails
    }

    /// As in DRBD, a pair stays StandAlone after a failed handler until an operator connects it.
    pub(super) fn connect_after_failed_handler(&mut self, host: HostId) {
        let replica = self.running(host).filter(|_| self.hosts[host].tasks.volume.has_failed_handler);
        let pair = replica.filter(|it| it.is_up() && !it.resource.is_multi_copy());
        if pair.is_some_and(|it| it.resource.volume_facts(0).connection == ConnectionState::StandAlone)
            && self.rng.chance(100)
        {
            self.count("pairs connected after a failed handler");
            self.hosts[host].tasks.volume.has_failed_handler = false;
            self.admin_command(host, Command::Connect { discard_my_data: false, without_undo: false });
        }
    }
}
