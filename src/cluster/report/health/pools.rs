//! Links the warnings about a volume whose copies have failed to the pools of those copies.

use std::collections::BTreeSet;

use crate::report::overview::Overview;
use crate::state::ClusterState;
use shimai_model::finding::{Code, Finding};

/// What a copy that cannot start causes.
const CONSEQUENCES: [Code; 5] =
    [Code::ServiceFailed, Code::ServiceStopped, Code::NotServed, Code::LinkDown, Code::CopyMissing];

/// Records in each such warning the pools of all failed copies. `causes` makes it a consequence if they are all unusable.
pub(super) fn link_failed_copies(state: &ClusterState, overview: &Overview, warnings: &mut [Finding]) {
    let failed: BTreeSet<(&str, &String)> =
        overview.failures.iter().map(|it| (it.service.as_str(), &it.node)).collect();
    for warning in warnings.iter_mut().filter(|it| CONSEQUENCES.contains(&it.code)) {
        let Some(volume) = state.catalog.volumes.get(&warning.subject) else { continue };
        let copies = volume.copies.iter().filter(|(node, _)| failed.contains(&(warning.subject.as_str(), *node)));
        let pools = copies.map(|(node, copy)| Some((copy.disk.pool.clone()?, node.clone())));
        warning.pools = pools.collect::<Option<_>>().unwrap_or_default();
    }
}
