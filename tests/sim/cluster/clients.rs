//! Linearizability clients, in addition to the pair's applications. Each writes its own blocks with FUA and reads all
//! blocks, one request at a time, on any node that claims to be Primary. After a timeout a client moves on, and the
//! outcome of its write is unknown.

use bytes::Bytes;
use shimai::model::ids::RequestId;
use shimai::model::state::Role;

use super::history::Kind;
use super::world::{DATA, Happening, HostId, NAMES, World};
use crate::contents::BLOCK;
use crate::host::Node;
use crate::oracle::{Seen, look};
use crate::profile::MILLISECOND;

const CLIENTS: usize = 2;
/// The number of blocks at the start of the volume that only these clients write.
pub(crate) const BLOCKS: usize = 4;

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
    pub(crate) answered_at: u64,
}

pub(crate) fn begin(world: &mut World) {
    for client in 0..CLIENTS {
        world.clients.push(Client::default());
        world.schedule(world.now, Happening::Client(client));
    }
}

pub(crate) fn act(world: &mut World, client: usize) {
    if world.is_over {
        return;
    }
    let next = world.now + world.rng.spread(10 * MILLISECOND, world.profile.gap);
    world.schedule(next, Happening::Client(client));
    let host = world.rng.below(DATA as u64) as HostId;
    let waits = world.clients[client].pending.is_some_and(|it| world.now < it.since + world.profile.patience);
    let Some(process) =
        world.pair.nodes[host].process.as_ref().filter(|it| !waits && it.resource.role() == Role::Primary)
    else {
        return;
    };
    let tenure = process.resource.tenure().filter(|_| !world.is_paused(host));
    let (request, is_read) = (world.pair.client.next_request(), world.rng.below(3) == 0);
    let any = world.rng.below(BLOCKS as u64) as usize;
    let block = if is_read { any } else { any / CLIENTS * CLIENTS + client };
    let sector = block as u64 * BLOCK;
    let (operation, kind) = if is_read {
        world.pair.read(host, 0, (sector, sector + 1));
        (!request.0, Kind::Read)
    } else {
        let id = world.pair.write(host, 0, (sector, sector + 1), true);
        (id, Kind::Write(id))
    };
    world.history.begin(operation, kind, block, world.order);
    world.clients[client].pending = Some(Pending { request, operation, sector, since: world.now, tenure });
}

/// Handles any reply from a replica. `parts` holds the data read, or is `None` for an error.
pub(crate) fn on_reply(world: &mut World, host: HostId, request: RequestId, parts: Option<Vec<Bytes>>) {
    let asker = world.clients.iter().position(|client| client.pending.is_some_and(|it| it.request == request));
    let pending = asker.and_then(|client| world.clients[client].pending.take());
    let Some(parts) = parts else { return };
    let tenure = world.check_reply(host);
    let Some((client, pending)) = asker.zip(pending) else { return };
    if let Some(asked) = pending.tenure.filter(|asked| *asked != tenure) {
        world.fail("C10", format_args!("{} answers a request of tenure {asked} in tenure {tenure}", NAMES[host]));
    }
    let value = match look(pending.sector, parts.first().map(|bytes| &bytes[..])) {
        Seen::Write(id) => id,
        Seen::Zeroes | Seen::Garbage => 0,
    };
    world.clients[client].answered_at = world.now;
    // Data from a failed write may vanish when the same disk fails its next flush.
    let is_stable =
        |node: &Node| look(pending.sector, node.disks[0].stable.sector(pending.sector)) == Seen::Write(value);
    let has_failed = world.pair.oracle.record(value).is_some_and(|write| write.ended.is_some() && !write.acked);
    let may_vanish = has_failed && world.pair.operator.weak == Some(host) && !world.pair.nodes.iter().any(is_stable);
    world.history.end(pending.operation, value, world.order, world.is_reliable(host) && !may_vanish);
}
