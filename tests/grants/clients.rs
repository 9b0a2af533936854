//! Programs that use the volume: each writes blocks of its own and reads everybody's, one request at a time.
//!
//! A client whose session ends finds the node that serves, by the address or by trying, and says again what was not answered; or it
//! gives up, and nobody knows whether that write happened.

pub(crate) use crate::history::Kind;
use crate::replica::BLOCKS;
use crate::world::{DATA, Happening, HostId, MILLISECOND, SECOND, World};

const CLIENTS: usize = 2;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Request {
    pub(crate) client: usize,
    pub(crate) session: u64,
    pub(crate) id: u64,
    pub(crate) kind: Kind,
    pub(crate) block: usize,
    /// When it was handed to the network.
    pub(crate) taken: u64,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Reply {
    pub(crate) session: u64,
    /// 0 says that the session has ended.
    pub(crate) id: u64,
    pub(crate) value: u64,
    pub(crate) is_reliable: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Client {
    session: Option<(u64, HostId)>,
    pending: Option<Request>,
    since: u64,
    turn: u64,
    pub(crate) answered: u64,
}

impl Client {
    pub(crate) fn is_open(&self, session: u64) -> bool {
        self.session.is_some_and(|(own, _)| own == session)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_none()
    }
}

pub(crate) fn begin(world: &mut World) {
    for client in 0..CLIENTS {
        world.clients.push(Client::default());
        world.schedule(SECOND, Happening::Client { client, turn: 0 });
    }
}

/// Sends an answer on its way; `None` ends the session.
pub(crate) fn answer(world: &mut World, session: u64, reply: Option<Reply>) {
    let Some(client) = world.clients.iter().position(|client| client.is_open(session)) else { return };
    let reply = reply.unwrap_or(Reply { session, id: 0, value: 0, is_reliable: true });
    let delay = world.rng.spread(MILLISECOND / 10, 2 * MILLISECOND);
    world.schedule(world.now + delay, Happening::Reply { client, reply });
}

pub(crate) fn on_reply(world: &mut World, client: usize, reply: Reply) {
    let order = world.order;
    let state = &mut world.clients[client];
    if !state.is_open(reply.session) {
        return;
    }
    if reply.id == 0 {
        state.session = None;
    } else if let Some(request) = state.pending.take_if(|request| request.id == reply.id) {
        state.answered += 1;
        world.history.end(request.id, reply.value, order, reply.is_reliable);
    }
    let pause = world.rng.spread(MILLISECOND, world.profile.gap);
    next(world, client, pause);
}

fn next(world: &mut World, client: usize, pause: u64) {
    world.clients[client].turn += 1;
    let turn = world.clients[client].turn;
    world.schedule(world.now + pause, Happening::Client { client, turn });
}

/// Begins a request, says one again, or loses patience.
pub(crate) fn act(world: &mut World, client: usize, turn: u64) {
    if world.clients[client].turn != turn {
        return;
    }
    let is_stuck = world.clients[client].session.is_some() && world.clients[client].pending.is_some();
    if is_stuck && world.now < world.clients[client].since + world.profile.patience {
        return next(world, client, 50 * MILLISECOND);
    }
    if is_stuck {
        world.clients[client].session = None;
        if world.rng.below(2) == 0 {
            world.clients[client].pending = None;
        }
    }
    if world.clients[client].session.is_none() {
        let is_near = |host: &HostId| world.hosts[*host].address_until > world.now;
        let near = (0..DATA).find(is_near);
        // Some were told where to go, and try that.
        let any = world.rng.below(DATA as u64) as HostId;
        let host = near.filter(|_| world.rng.below(4) > 0).unwrap_or(any);
        world.names += 1;
        world.clients[client].session = Some((world.names, host));
    }
    let (session, host) = world.clients[client].session.expect("it has just been made");
    if world.hosts[host].process.is_none() {
        world.clients[client].session = None;
        return next(world, client, 20 * MILLISECOND);
    }
    let request = match world.clients[client].pending {
        Some(request) => Request { session, taken: world.order, ..request },
        None if world.profile.is_over => return,
        None => new_request(world, client, session),
    };
    world.clients[client].pending = Some(request);
    world.clients[client].since = world.now;
    let delay = world.rng.spread(MILLISECOND / 10, 2 * MILLISECOND);
    world.schedule(world.now + delay, Happening::Request { to: host, request });
    next(world, client, 50 * MILLISECOND);
}

fn new_request(world: &mut World, client: usize, session: u64) -> Request {
    world.names += 1;
    let id = world.names;
    let (kind, block) = match world.rng.below(3) {
        0 => (Kind::Read, world.rng.below(BLOCKS as u64) as usize),
        _ => (Kind::Write(id), world.rng.below((BLOCKS / CLIENTS) as u64) as usize * CLIENTS + client),
    };
    world.history.begin(id, kind, block, world.order);
    Request { client, session, id, kind, block, taken: world.order }
}
