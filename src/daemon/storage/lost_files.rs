//! The leader replaces the disk of a Secondary whose open file another program has removed, because a crash would lose that copy.
//!
//! It leaves the Primary's disk, whose replacement would restart the volume's services. The other copies have files by then, and
//! the next stop saves that one (`engine::offline`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::promises::ReviewOptions;
use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::state::ClusterState;
use shimai_manager::Manager;
use shimai_model::Error;
use tokio::time::Instant;

use super::probe;
use super::relocation::without_wait;

/// How long a renamed file may be away.
const FIRST_DELAY: Duration = Duration::from_secs(5);
/// The longest pause between two attempts. The pause doubles.
const DELAY_MAX: Duration = Duration::from_secs(600);

/// The timers of the replacements, by volume.
#[derive(Default)]
pub(super) struct LostFiles(BTreeMap<String, Timer>);

struct Timer {
    due_at: Instant,
    delay: Duration,
}

impl LostFiles {
    pub(super) fn has_timers(&self) -> bool {
        !self.0.is_empty()
    }

    pub(super) async fn run_pass(&mut self, manager: &Arc<Manager>, state: &ClusterState) {
        let mut known = std::mem::take(&mut self.0);
        for (name, volume) in &state.catalog.volumes {
            let Some((node, pool)) = volume.secondary_without_file(state, name) else { continue };
            let first = || Timer { due_at: Instant::now() + FIRST_DELAY, delay: FIRST_DELAY };
            let mut timer = known.remove(name).unwrap_or_else(first);
            if timer.due_at <= Instant::now() && volume.may_lose_a_copy(state, name) {
                match replace(manager, state, name, node, pool).await {
                    Ok(()) => tracing::warn!(resource = name, "replacing the disk on {node}, whose file was removed"),
                    Err(error) => {
                        tracing::warn!(resource = name, "cannot replace the removed disk file on {node}: {error}")
                    }
                }
                timer.delay = DELAY_MAX.min(2 * timer.delay);
                timer.due_at = Instant::now() + timer.delay;
            }
            self.0.insert(name.clone(), timer);
        }
    }
}

async fn replace(
    manager: &Arc<Manager>,
    state: &ClusterState,
    name: &str,
    node: &str,
    pool: &str,
) -> Result<(), Error> {
    let offers = probe::offers(manager, state, None, |it| (it == node).then(|| pool.to_owned())).await;
    let plan = |edit: &mut Edit<'_>| {
        let volume = edit.state.catalog.volume(name)?;
        if volume.secondary_without_file(edit.state, name) != Some((node, pool))
            || !volume.may_lose_a_copy(edit.state, name)
        {
            return Ok(());
        }
        catalog::plan_replace(edit, name, node, pool, &offers).map(drop).map_err(without_wait)
    };
    manager.commit(&ReviewOptions::default(), plan).await.map(drop)
}
