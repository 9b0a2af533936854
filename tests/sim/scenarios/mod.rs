//! Short scripted scenarios for a pair of nodes, run in the simulator with all invariants checked.

mod aborted_resync;
mod congestion;
pub(crate) mod damaged_metadata;
mod failover;
mod field_reports;
mod handshake;
mod operator;
mod peer_limits;
mod repair;
mod resize;
mod resolution;
mod resync;
mod resync_end;
mod split_brain;
pub(crate) mod stale;
mod timeouts;
mod two_primaries;
mod verify;
mod writes;

use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_replica::event::Command;

use crate::inspect::VolumeState;
use crate::profile::{Profile, SECOND};
use crate::simulation::Simulation;

/// Drives a scripted scenario in a simulation without automatic operator actions, load or faults.
struct Scenario {
    sim: Simulation,
}

impl Scenario {
    /// Starts two nodes that were in sync before, or two blank ones.
    fn begin(seed: u64, mebibytes: u64, starts_in_sync: bool) -> Self {
        Self::begin_with(Profile::idle(seed, mebibytes, starts_in_sync))
    }

    fn begin_with(profile: Profile) -> Self {
        let mut sim = Simulation::new(profile, true);
        sim.operator.idle = true;
        sim.start(0);
        sim.start(1);
        let mut scenario = Self { sim };
        scenario.bring_up(0);
        scenario.bring_up(1);
        scenario
    }

    /// Starts two nodes that are in sync, with the first as Primary.
    fn serving(profile: Profile) -> Self {
        let mut scenario = Self::begin_with(profile);
        scenario.until_in_sync();
        scenario.promote(0, false);
        scenario
    }

    /// Like `serving`, but the second node is powered off and has missed one block at each sector in `sectors`.
    fn with_outdated_peer(profile: Profile, sectors: &[u64]) -> Self {
        let mut scenario = Self::serving(profile);
        scenario.lose_power(1);
        scenario.until_disconnected(0);
        sectors.iter().for_each(|&sector| {
            scenario.write(0, sector, 8);
        });
        scenario.until_requests_done();
        scenario
    }

    fn bring_up(&mut self, node: usize) {
        for volume in 0..self.sim.volumes() {
            self.sim.attach(node, volume);
        }
        self.sim.connect(node);
    }

    /// Runs until `condition` holds. Panics if an invariant is violated or two simulated minutes pass.
    fn until(&mut self, what: &str, condition: impl Fn(&Simulation) -> bool) {
        let deadline = self.sim.now + 120 * SECOND;
        while !condition(&self.sim) {
            if !self.sim.step(deadline) {
                self.print_timeline();
                let failure = self.sim.failure.clone();
                let facts = [0, 1].map(|node| self.sim.facts(node, 0));
                panic!("timed out waiting for: {what}; {failure:?}; {facts:?}");
            }
        }
    }

    fn run_for(&mut self, time: u64) {
        let until = self.sim.now + time;
        while self.sim.step(until) {}
        self.check();
    }

    fn check(&self) {
        if let Some(failure) = &self.sim.failure {
            self.print_timeline();
            panic!("{}: {}", failure.invariant, failure.what);
        }
    }

    fn print_timeline(&self) {
        self.sim.timeline.iter().rev().take(80).rev().for_each(|line| println!("{line}"));
    }

    fn until_in_sync(&mut self) {
        self.until("in sync", Simulation::is_recovered);
    }

    fn promote(&mut self, node: usize, force: bool) {
        self.sim.invariants.forced |= force;
        self.sim.command(node, Command::Primary { force });
        self.until("Primary", |sim| sim.facts(node, 0).is_some_and(|facts| facts.role == Role::Primary));
        self.sim.open(node, 0);
    }

    fn write(&mut self, node: usize, start: u64, sectors: u64) -> u64 {
        self.sim.write(node, 0, (start, start + sectors), false)
    }

    fn until_requests_done(&mut self) {
        self.until("all answered", |sim| sim.client.outstanding.is_empty());
    }

    /// Cuts a node's power until `start` is called.
    fn lose_power(&mut self, node: usize) {
        self.sim.lose_power(node, Some(u64::MAX / 8));
    }

    fn start(&mut self, node: usize) {
        self.sim.start(node);
        self.until_device_free(node);
        self.bring_up(node);
    }

    /// Runs until the node's disk has no I/O in flight.
    fn until_device_free(&mut self, node: usize) {
        self.until("device free", |sim| sim.nodes[node].is_idle(&sim.profile, 0));
    }

    /// Runs until all operator commands have completed.
    fn until_commands_done(&mut self) {
        self.until("answered", |sim| sim.operator.has_no_pending_command());
    }

    fn until_connected(&mut self, node: usize) {
        self.until("connected", |sim| sim.facts(node, 0).is_some_and(|facts| facts.is_connected()));
    }

    fn assert_connection(&mut self, node: usize, connection: ConnectionState) {
        self.until(&format!("{connection}"), |sim| {
            sim.facts(node, 0).is_some_and(|facts| facts.connection == connection)
        });
    }

    /// Runs until the node has noticed that its peer is gone.
    fn until_disconnected(&mut self, node: usize) {
        self.until("the loss noticed", |sim| sim.facts(node, 0).is_some_and(|facts| !facts.is_connected()));
    }

    fn until_disk(&mut self, node: usize, disk: DiskState) {
        self.until(&format!("{disk}"), |sim| sim.facts(node, 0).is_some_and(|facts| facts.disk == disk));
    }

    fn command(&mut self, node: usize, command: Command) {
        self.sim.command(node, command);
    }

    /// Detaches the node's disk by force, while the node stays connected.
    fn force_detach(&mut self, node: usize) {
        self.command(node, Command::Detach { volume: 0, force: true });
        let detached = |sim: &Simulation| {
            let diskless = sim.facts(node, 0).is_some_and(|facts| facts.disk == DiskState::Diskless);
            diskless && sim.nodes[node].is_idle(&sim.profile, 0)
        };
        self.until("detached", detached);
    }

    fn facts(&self, node: usize) -> VolumeState {
        self.sim.facts(node, 0).expect("it is up")
    }

    fn is_dirty(&self, node: usize, block: u64) -> bool {
        let process = self.sim.nodes[node].process.as_ref().expect("it is up");
        crate::inspect::is_dirty(&process.resource, 0, block)
    }

    /// Asserts `condition`, and prints the timeline on failure.
    fn expect(&self, condition: bool, what: &str) {
        self.check();
        if !condition {
            self.print_timeline();
            let facts = [0, 1].map(|node| self.sim.facts(node, 0).map(|facts| facts.summary()));
            panic!("expectation failed: {what}; {facts:?}");
        }
    }

    /// Stalls new operations on the node's disk for `time`. Operations in flight are not affected.
    fn stall_disk(&mut self, node: usize, time: u64) {
        self.sim.nodes[node].stalled_until = self.sim.now + time;
    }

    fn resume_disk(&mut self, node: usize) {
        self.sim.nodes[node].stalled_until = 0;
    }

    fn acked(&self, id: u64) -> bool {
        self.sim.oracle.record(id).is_some_and(|record| record.acked)
    }

    fn end(mut self) {
        self.until_in_sync();
        self.run_for(5 * SECOND);
        self.sim.finish_background_writes();
        self.sim.check_end();
        self.check();
    }
}
