//! Describes this member's network paths for the health.

use std::cell::LazyCell;
use std::time::Duration;

use super::{Consensus, PathState, PathStatus};
use crate::address::Links;
use shimai_cluster::report::health::{PathReport, PathReports, is_on_cluster_network};
use shimai_io::clock;

/// How long a member is unreachable before that is reported. By then, all members have noticed a dead one.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);

impl Consensus {
    /// The paths to the members that have several addresses, or that this one cannot reach.
    #[must_use]
    pub fn path_reports(&self) -> PathReports {
        let inner = self.inner();
        let listening = self.listening();
        let links = LazyCell::new(|| Links::read().unwrap_or_default());
        let report = |member: &str, path: &PathStatus| PathReport {
            is_up: matches!(path.state, PathState::Up { .. }),
            is_expected: inner.transport.has_reached(member, path.address)
                || is_on_cluster_network(path.address.ip(), &listening, &links.0),
        };
        let is_reported = |paths: &[PathStatus]| match paths.iter().any(|it| matches!(it.state, PathState::Up { .. })) {
            true => paths.len() > 1,
            false => {
                paths.iter().map(|it| it.since).max().is_some_and(|at| clock::now().since(at) >= UNREACHABLE_AFTER)
            }
        };
        let peers = inner.transport.peers().into_iter().filter(|(_, peer)| is_reported(&peer.paths));
        peers
            .map(|(name, peer)| (name.clone(), peer.paths.iter().map(|it| (it.address, report(&name, it))).collect()))
            .collect()
    }
}
