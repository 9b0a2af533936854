//! Linearizability clients, in addition to the pair's applications. Each writes its own blocks with FUA and reads all
//! blocks, one request at a time, on any node that claims to be Primary. After a timeout a client moves on, and the
//! outcome of its write is unknown.
//!
//! In runs in which a clock can stop, one client is on another machine. Its reads need a confirmation of the grant, and must be
//! linearizable on a node that has just resumed too. The other client stands for a program that was paused with its node.

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::state::Role;
use shimai_replica::event::Event;

use super::faults::Fault;
use super::history::Kind;
use super::lost_disks::Scenario;
use super::simulation::{ClusterSimulation, DATA, HostId, NAMES, ScheduledEvent};
use crate::contents::{BLOCK, CLIENT_BLOCKS};
use crate::host::Node;
use crate::oracle::{SectorValue, decode_sector};
use crate::profile::MILLISECOND;

const CLIENTS: usize = 2;

#[derive(Clone, Copy, Debug)]
struct Pending {
    request: RequestId,
    /// The operation's ID in the history.
    operation: u64,
    sector: u64,
    since: u64,
    tenure: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Client {
    pending: Option<Pending>,
    pub(crate) replied_at: u64,
}

pub(crate) fn begin(sim: &mut ClusterSimulation) {
    for client in 0..CLIENTS {
        sim.clients.push(Client::default());
        sim.schedule(sim.now, ScheduledEvent::Client(client));
    }
}

pub(crate) fn act(sim: &mut ClusterSimulation, client: usize) {
    if sim.are_clients_stopped {
        return;
    }
    let next = sim.now + sim.rng.spread(10 * MILLISECOND, sim.profile.gap);
    sim.schedule(next, ScheduledEvent::Client(client));
    let host = sim.rng.below(DATA as u64) as HostId;
    let waits = sim.clients[client].pending.is_some_and(|it| sim.now < it.since + sim.profile.timeout);
    let Some(process) =
        sim.pair.nodes[host].process.as_ref().filter(|it| !waits && it.resource.role() == Role::Primary)
    else {
        return;
    };
    let tenure = process.resource.tenure().filter(|_| !sim.is_paused(host));
    let request = sim.pair.client.next_request();
    let is_read = sim.rng.below(3) == 0;
    // A write to a node whose clock has stopped cannot complete, and would hold up the reads of its block.
    let avoids_writes = sim.profile.scenario == Some(Scenario::StoppedClock) && !sim.is_reliable(host);
    let is_read = is_read || avoids_writes || super::faulty_disks::has_only_readers(sim);
    let any = sim.rng.below(CLIENT_BLOCKS as u64) as usize;
    let block = if is_read { any } else { any / CLIENTS * CLIENTS + client };
    let sector = block as u64 * BLOCK;
    let (operation, kind) = if is_read {
        if is_remote(sim, client) {
            sim.pair.deliver(host, Event::ConfirmReads(vec![request]));
        }
        sim.pair.read(host, 0, (sector, sector + 1));
        (!request.0, Kind::Read)
    } else {
        let id = sim.pair.write(host, 0, (sector, sector + 1), true);
        (id, Kind::Write(id))
    };
    sim.history.begin(operation, kind, block, sim.order);
    sim.clients[client].pending = Some(Pending { request, operation, sector, since: sim.now, tenure });
}

fn is_remote(sim: &ClusterSimulation, client: usize) -> bool {
    client == 1 && sim.profile.faults.iter().any(|(fault, _)| *fault == Fault::Suspend)
}

/// Handles any reply from a replica. `parts` holds the data read, or is `None` for an error.
pub(crate) fn on_reply(sim: &mut ClusterSimulation, host: HostId, request: RequestId, parts: Option<Vec<Bytes>>) {
    let requester = sim.clients.iter().position(|client| client.pending.is_some_and(|it| it.request == request));
    let pending = requester.and_then(|client| sim.clients[client].pending.take());
    let Some(parts) = parts else { return };
    let tenure = sim.check_reply(host);
    let Some((client, pending)) = requester.zip(pending) else { return };
    if let Some(requested) = pending.tenure.filter(|requested| *requested != tenure) {
        sim.fail("C10", format_args!("{} replies to a request of tenure {requested} in tenure {tenure}", NAMES[host]));
    }
    let value = match decode_sector(pending.sector, parts.first().map(|bytes| &bytes[..])) {
        SectorValue::Write(id) => id,
        SectorValue::Zeroes | SectorValue::Garbage => 0,
    };
    sim.clients[client].replied_at = sim.now;
    // Data from a failed write may vanish when the same disk fails its next flush.
    let is_stable = |node: &Node| {
        decode_sector(pending.sector, node.disks[0].stable.sector(pending.sector)) == SectorValue::Write(value)
    };
    let has_failed = sim.pair.oracle.record(value).is_some_and(|write| write.ended.is_some() && !write.acked);
    let may_vanish = has_failed && sim.pair.operator.faulty_node == Some(host) && !sim.pair.nodes.iter().any(is_stable);
    // A forced grant needs no in-sync copy, so no connection of the paused node need end.
    let was_forced_since = sim.record().is_some_and(|record| record.forced.iter().any(|it| it.epoch > tenure));
    let is_confirmed = is_remote(sim, client) && !was_forced_since;
    sim.history.end(pending.operation, value, sim.order, (sim.is_reliable(host) || is_confirmed) && !may_vanish);
}
