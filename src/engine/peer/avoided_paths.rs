//! The peer addresses that links of this daemon avoid because they drop large packets. Pings pass there, so only this list shows them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use parking_lot::{Mutex, MutexGuard};
use shimai_model::time::Instant;

/// Until when each address is avoided.
static AVOIDED: Mutex<BTreeMap<IpAddr, Instant>> = Mutex::new(BTreeMap::new());

pub(super) fn record(peer: IpAddr, until: Instant) {
    avoided().insert(peer, until);
}

/// The addresses that a link avoids at this time.
#[must_use]
pub fn avoided_paths(now: Instant) -> Vec<IpAddr> {
    avoided().iter().filter(|(_, until)| now < **until).map(|(peer, _)| *peer).collect()
}

fn avoided() -> MutexGuard<'static, BTreeMap<IpAddr, Instant>> {
    AVOIDED.lock()
}
