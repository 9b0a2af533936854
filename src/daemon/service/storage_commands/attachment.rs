//! The commands that choose the Primary of a volume: `volume attach`, `volume detach` and `volume move`.

use shimai_api::Note;
use shimai_api::action::{AttachVolume, DetachVolume, MoveVolume};
use shimai_cluster::catalog::forwarded_attachments::{self, Purpose, attached_name};
use shimai_cluster::catalog::{self, Edit, Goal, NewCopy, NodeOffers};
use shimai_model::Error;
use tokio::time::Instant;

use super::volume::{Outcome, Run};
use crate::storage::probe::{self, Needs};
use crate::storage::users;
use crate::storage::volumes::definition::check_new_host;

impl Run<'_> {
    pub(super) async fn attach(&self, request: &AttachVolume) -> Outcome {
        let name = self.waiter.name;
        let node = request.node.as_deref().unwrap_or_else(|| self.context.node.name());
        if let Some(purpose) = forwarding_purpose(request)? {
            return self.attach_forwarded(request, node, purpose).await;
        }
        let plan = |edit: &mut Edit<'_>, offers: &NodeOffers| {
            let is_new_host = edit.volume(name)?.host(node).is_none();
            let stays_unformatted = request.will_format && edit.volume(name)?.awaits_format;
            catalog::plan_attach(edit, name, (node, request.owner.as_deref()), offers)?;
            edit.volume(name)?.awaits_format = stays_unformatted;
            if is_new_host {
                check_new_host(edit, name, &NewCopy { node: node.into(), ..NewCopy::default() })?;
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
            let trial = self.context.rehearse(&state, |edit| plan(edit, &NodeOffers::new()));
            match trial {
                Ok(()) => break state,
                Err(error) => self.context.wait_if_transient(error, since).await?,
            }
        };
        let volume = state.catalog.volume(name)?;
        let mut offers = NodeOffers::new();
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
        if !volume.is_multi_copy && after.catalog.volume(name)?.is_multi_copy {
            self.context.note(Note::ConvertedToMultiCopy { volume: name.into() });
        }
        self.context.note(match self.context.has_changed() {
            true => Note::Attached { volume: name.into(), node: node.into() },
            false => Note::Unchanged,
        });
        Ok(())
    }

    async fn attach_forwarded(&self, request: &AttachVolume, node: &str, purpose: Purpose<'_>) -> Outcome {
        let name = self.waiter.name;
        let snapshot = &request.snapshot;
        let plan = |edit: &mut Edit<'_>| {
            let stays_unformatted = request.will_format && edit.volume(name)?.awaits_format;
            forwarded_attachments::plan_attach(edit, name, (node, request.owner.as_deref()), purpose)?;
            edit.volume(name)?.awaits_format |= stays_unformatted;
            Ok::<(), Error>(())
        };
        let state = self.manager.writable_state().await?;
        let trial = self.context.rehearse(&state, plan);
        trial.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
        if snapshot.is_none() && catalog::attachment(&state, name).is_none() {
            self.check_users(users::Action::NewWriter, request.force).await?;
        }
        let goal = Goal::ForwarderAttached { node: node.into(), snapshot: snapshot.clone() };
        let ((), awaited) = self.begin(goal, Some(node), plan).await?;
        self.waiter.until_ended(&awaited).await?;
        self.context.note(match self.context.has_changed() {
            true => Note::Attached { volume: attached_name(name, snapshot.as_deref()), node: node.into() },
            false => Note::Unchanged,
        });
        Ok(())
    }

    async fn detach_forwarded(&self, attachment: &catalog::Attachment, is_forced: bool) -> Outcome {
        let name = self.waiter.name;
        let id = attachment.id;
        let plan = |edit: &mut Edit<'_>| {
            forwarded_attachments::plan_detach(edit, name, id, is_forced);
            Ok(())
        };
        let ((), awaited) = self.begin(Goal::ForwarderDetached { id }, None, plan).await?;
        self.waiter.until_ended(&awaited).await?;
        self.context
            .note(Note::Detached { volume: attached_name(name, attachment.snapshot()), node: attachment.node.clone() });
        Ok(())
    }

    pub(super) async fn detach(&self, request: &DetachVolume) -> Outcome {
        let name = self.waiter.name;
        let only = (request.node.as_deref(), request.owner.as_deref());
        if let Some(attachment) =
            forwarded_attachments::select(&self.waiter.before, name, only, request.snapshot.as_deref())?
        {
            return self.detach_forwarded(attachment, request.force).await;
        }
        if request.snapshot.is_some() {
            self.context.note(Note::Unchanged);
            return Ok(());
        }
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
        let name = self.waiter.name;
        let node = &request.node;
        let ((), awaited) = self
            .begin(Goal::NodeServes, Some(node), |edit| catalog::plan_move(edit, name, node, request.force))
            .await?;
        let state = self.waiter.until_ended(&awaited).await?;
        if !self.context.has_changed() {
            self.context.note(Note::Unchanged);
        }
        self.note_where_served(&state, state.catalog.volume(name)?).await;
        Ok(())
    }
}

/// Returns `None` for an attachment that makes its node the Primary.
fn forwarding_purpose(request: &AttachVolume) -> Result<Option<Purpose<'_>>, Error> {
    match &request.snapshot {
        Some(_) if request.migratable || request.incoming => {
            Err(Error::usage("a snapshot is attached read-only, so it cannot be migratable or incoming"))
        }
        Some(snapshot) => Ok(Some(Purpose::Snapshot(snapshot))),
        None if request.incoming => Ok(Some(Purpose::Incoming)),
        None => Ok(request.migratable.then_some(Purpose::Writer)),
    }
}
