//! The commands that choose the Primary of a volume: `volume attach`, `volume detach` and `volume move`.

use shimai_api::action::{AttachVolume, DetachVolume, MoveVolume};
use shimai_api::{Note, build};
use shimai_cluster::catalog::{self, Edit, Goal, NewCopy, NodeOffers};
use shimai_cluster::status::Timestamp;
use shimai_manager::Manager;
use tokio::time::Instant;

use super::volume::{Outcome, Run};
use crate::storage::probe::{self, Needs};
use crate::storage::users;
use crate::storage::volumes::definition::check_new_host;

impl Run<'_> {
    pub(super) async fn attach(&self, request: &AttachVolume) -> Outcome {
        let (name, node) = (self.waiter.name, request.node.as_deref().unwrap_or_else(|| self.context.node.name()));
        let plan = |edit: &mut Edit<'_>, offers: &NodeOffers| {
            let is_new_host = edit.volume(name)?.host(node).is_none();
            let stays_unformatted = request.will_format && edit.volume(name)?.awaits_format;
            catalog::plan_attach(edit, name, (node, request.owner.as_deref()), offers)?;
            edit.volume(name)?.awaits_format = stays_unformatted;
            if is_new_host {
                check_new_host(edit, name, &build!(NewCopy { node: node.into() }))?;
            }
            if !request.force {
                catalog::check_copies_agree(edit.state, name, node)?;
            }
            Ok(())
        };
        // No node is asked before the previous attachment has ended, because its node may be dead.
        let since = Instant::now();
        let state = loop {
            let state = self.manager.writable_state().await?;
            let trial = plan(&mut Edit::new(&state, Timestamp::default(), 0), &NodeOffers::new());
            match trial {
                Ok(()) => break state,
                Err(error) => Manager::wait_if_transient(error, since).await?,
            }
        };
        let (volume, mut offers) = (state.catalog().volume(name)?, NodeOffers::new());
        if volume.attachment.is_none() {
            self.check_users(users::Action::NewWriter, request.force).await?;
        }
        if volume.host(node).is_none() {
            probe::check_memory_for_conversion(&self.manager, &state, name).await?;
            let needs = Needs::of_new_host(name, volume, None, false).as_multi_copy();
            offers.insert(node.into(), probe::offer(&self.manager, node, Some(needs), None).await);
        }
        let ((), awaited) = self.begin(Goal::Attached, Some(node), |edit| plan(edit, &offers)).await?;
        let after = self.waiter.until_ended(&awaited).await?;
        if !volume.is_multi_copy && after.catalog().volume(name)?.is_multi_copy {
            self.context.note(Note::ConvertedToMultiCopy { volume: name.into() });
        }
        self.context.note(match self.context.has_changed() {
            true => Note::Attached { volume: name.into(), node: node.into() },
            false => Note::Unchanged,
        });
        Ok(())
    }

    pub(super) async fn detach(&self, request: &DetachVolume) -> Outcome {
        let (name, only) = (self.waiter.name, (request.node.as_deref(), request.owner.as_deref()));
        let planned = self.begin(Goal::Detached, None, |edit| catalog::plan_detach(edit, name, only, request.force));
        let (Some(catalog::Attachment { node, .. }), awaited) = planned.await? else {
            self.context.note(Note::Unchanged);
            return Ok(());
        };
        self.waiter.until_ended(&awaited).await?;
        self.waiter.until_unused_host_is_removed(&node).await;
        self.context.note(Note::Detached { volume: name.into(), node });
        Ok(())
    }

    pub(super) async fn move_primary(&self, request: &MoveVolume) -> Outcome {
        let (name, node) = (self.waiter.name, &request.node);
        let ((), awaited) = self
            .begin(Goal::NodeServes, Some(node), |edit| catalog::plan_move(edit, name, node, request.force))
            .await?;
        let state = self.waiter.until_ended(&awaited).await?;
        if !self.context.has_changed() {
            self.context.note(Note::Unchanged);
        }
        self.note_where_served(&state, state.catalog().volume(name)?).await;
        Ok(())
    }
}
