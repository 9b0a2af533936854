//! Describes this member's network paths for the health.

use std::cell::LazyCell;

use super::{Consensus, PathState, PathStatus};
use crate::address::Links;
use shimai_cluster::report::health::{PathReport, PathReports, is_on_cluster_network};

impl Consensus {
    /// The paths to the members that have several addresses.
    #[doc(hidden)]
    #[must_use]
    pub fn path_reports(&self) -> PathReports {
        let (inner, listening, links) =
            (self.inner(), self.listening(), LazyCell::new(|| Links::read().unwrap_or_default()));
        let report = |member: &str, path: &PathStatus| PathReport {
            is_up: matches!(path.state, PathState::Up { .. }),
            is_expected: inner.transport.has_reached(member, path.address)
                || is_on_cluster_network(path.address.ip(), &listening, &links.0),
        };
        let peers = inner.transport.peers().into_iter().filter(|(_, peer)| peer.paths.len() > 1);
        peers
            .map(|(name, peer)| (name.clone(), peer.paths.iter().map(|it| (it.address, report(&name, it))).collect()))
            .collect()
    }
}
