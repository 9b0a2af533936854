//! The admin socket and the network listeners. Each authenticates, decodes a request, calls its handler and encodes the reply.

pub(super) mod accept_loop;
mod api_calls;
pub(super) mod http;
pub(super) mod server;
pub(super) mod verbs;
