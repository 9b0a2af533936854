//! The command `volume replace-disk --undo`.

use std::sync::Arc;
use std::time::Duration;

use shimai_api::action::ReplaceDisk;
use shimai_api::{ErrorKind, Note};
use shimai_cluster::catalog::{self, Catalog, Disk, Edit, Goal};
use shimai_cluster::grants::LeaseTiming;
use shimai_cluster::status::Timestamp;
use shimai_control::{Request, Verb};
use shimai_io::task::spawn_blocking;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_pool_disks::FoundDisk;
use tokio::time::{sleep, timeout};

use super::volume::{Outcome, Run};
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::service::force::force;
use crate::storage::pools::{PoolError, PoolStorage};
use crate::storage::volumes::lock_disk;

/// The time after which the search in this node's pools counts as hung.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);

impl Run<'_> {
    pub(super) async fn take_back(&self, ReplaceDisk { node, pool, .. }: &ReplaceDisk) -> Outcome {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let current = before.catalog.volume(name)?.copies.get(node);
        if pool.is_some() {
            return Err(Error::usage("the old disk stays in its pool, so an undo takes no pool"));
        }
        let cancel = |edit: &mut Edit<'_>| Ok(catalog::cancel_replacement(edit, name, node));
        if cancel(&mut Edit::new(before, Timestamp::default(), 0))? && self.context.commit(Goal::Saved, cancel).await? {
            current
                .iter()
                .for_each(|it| self.context.note(Note::DiskKept { path: it.disk.path.clone(), node: node.clone() }));
            return Ok(());
        }
        catalog::check_take_back(&self.manager.consensus().latest(), name, node)?;
        if node != self.context.node.name() {
            return Err(Error::usage(format!("only {node} can read its old disk; run this command there")));
        }
        let path = self.swap_disks(node).await?;
        self.context.note(Note::DiskKept { path, node: node.clone() });
        // The emptied record no longer makes the leader wait for the lease of the lost Primary.
        sleep(LeaseTiming::ORDINARY.wait() + self.manager.longest_lease_timing().extra_wait()).await;
        self.waiter.until_prepared(node).await?;
        let mut request = Request::new(Verb::Primary, Some(name));
        request.options.force = true;
        Box::pin(force(&self.context.node, &request, &Arc::new(ReplySink::discarding()))).await.map_err(|error| {
            Error::new(format!("{name} has its old disk again, but is not promoted: {error}"))
                .advise(Advice::force_primary(name))
        })?;
        let state = self.waiter.until_served().await?;
        self.note_where_served(&state, state.catalog.volume(name)?).await;
        Ok(())
    }

    /// Makes the best replaced disk this node's copy, and returns its path.
    async fn swap_disks(&self, node: &str) -> Result<String, Error> {
        let name = self.waiter.name;
        let own = Arc::clone(&self.context.node);
        let state = self.manager.consensus().latest();
        let search = async move {
            // A removal may have begun.
            let mut guards = Vec::new();
            let name = name.to_owned();
            for disk in catalog::replaced_disks(&state.catalog, &name, node) {
                guards.push(lock_disk(&own, disk.id).await);
            }
            (spawn_blocking(move || choose_disk(&own, &state.catalog, &name)).await, guards)
        };
        let hung = |_| Error::of(ErrorKind::Unavailable, "a pool does not respond").next("pool list");
        let (chosen, _guards) = timeout(SEARCH_TIMEOUT, search).await.map_err(hung)?;
        let (disk, size) = chosen.map_err(|_| RequestError::Interrupted)??;
        // With another goal, `--no-wait` would end the command before the promotion.
        self.context.commit(Goal::Saved, |edit| catalog::take_back(edit, name, node, &disk, size)).await?;
        Ok(disk.path)
    }
}

/// Returns the consistent disk that was replaced last, and the size of its data. It blocks.
fn choose_disk(node: &Node, catalog: &Catalog, name: &str) -> Result<(Disk, u64), Error> {
    let consistent = |disk: &Disk| -> Result<Option<FoundDisk>, PoolError> {
        let pool = PoolStorage::open(node.state_dir(), catalog, disk.pool.as_deref().unwrap_or_default())?;
        Ok(pool
            .scan_with(disk)?
            .into_iter()
            .find(|it| it.id == disk.id && it.metadata.is_some_and(|it| it.is_consistent)))
    };
    let own = node.name();
    let replaced = catalog::replaced_disks(catalog, name, own);
    let new = catalog.volume(name)?.copies.get(own).filter(|copy| replaced.iter().all(|it| it.id != copy.disk.id));
    // A new disk that cannot be read stays as a former copy.
    if new.is_some_and(|copy| matches!(consistent(&copy.disk), Ok(Some(_)))) {
        let message = format!("the new disk of {name} on {own} is complete, and has later writes than the old one");
        return Err(Error::new(message).next(format!("why {name}")));
    }
    let mut usable = Vec::new();
    for disk in replaced {
        usable.extend(consistent(disk)?.map(|found| (disk, found)));
    }
    let best =
        usable.into_iter().max_by_key(|(_, it)| (it.description.as_ref().map(|it| it.grant_version), it.modified));
    best.map(|(disk, found)| (disk.clone(), found.size().unwrap_or(0))).ok_or_else(|| {
        Error::new(format!("the old disk of {name} on {own} is missing, unreadable or Inconsistent"))
            .next("pool scan PATH")
    })
}
