//! Handles the `checkpoint` verbs, and the other requests of `backup`.

use shimai_control::checkpoint::CheckpointStatus;
use shimai_control::identity::DataIdentity;
use shimai_control::{Request, Response, Verb};
use shimai_io::random::random_u64;
use shimai_io::{clock, date};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::CheckpointId;
use shimai_model::shell;
use shimai_replica::event::Command;

use super::node::Node;
use super::running::RunningResource;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

pub(crate) async fn perform(node: &Node, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let unknown = |message: String| RequestError::Unknown { message };
    let whole = || unknown("a checkpoint covers one whole resource; name a resource".into());
    let name = request.resource.as_deref().ok_or_else(whole)?;
    let running = node.require(name)?;
    if request.volume.is_some() {
        return super::running::volumes(&running.resource(), request.volume).and(Err(whole()));
    }
    let mut listed = running.checkpoints().await?;
    let named = request.options.checkpoint.as_deref().map(|text| {
        let id = CheckpointId::parse(text).filter(|_| listed.iter().any(|known| known.name == text));
        id.ok_or_else(|| {
            unknown(format!(
                "{name} has no checkpoint {text:?} here; see `shimai checkpoint list {name}`",
                name = shell::quote(name)
            ))
        })
    });
    match (request.verb, named.transpose()?) {
        (Verb::CheckpointCreate, since) => listed = Vec::from_iter(create(&running, since).await?),
        (Verb::CheckpointList, _) => {}
        (Verb::CheckpointRelease, Some(id)) => return running.release_images(id),
        (Verb::CheckpointForget, Some(id)) => return running.command(Command::ForgetCheckpoint(id)).await,
        (verb, _) => return Err(unknown(format!("{verb} needs the name of a checkpoint"))),
    }
    let text = match request.options.json {
        true => serde_json::to_string(&listed).expect("the list contains no maps, so it serializes"),
        false if listed.is_empty() => format!("{name} has no checkpoint here"),
        false => listed.iter().map(lines).collect::<Vec<_>>().join("\n"),
    };
    out.send(Response::Text(text)).await;
    Ok(())
}

/// Creates a checkpoint with its images. Returns `None` if it was deleted at once.
pub(crate) async fn create(
    running: &RunningResource,
    since: Option<CheckpointId>,
) -> Result<Option<CheckpointStatus>, RequestError> {
    let random = random_u64().map_err(|source| RequestError::System { action: "get random bytes".into(), source })?;
    let known = running.checkpoints().await?.into_iter().filter_map(|known| CheckpointId::parse(&known.name));
    let id = CheckpointId::after(known, clock::time_of_day().as_secs(), random as u32);
    running.make_checkpoint(id, since).await?;
    Ok(running.checkpoints().await?.into_iter().find(|known| known.name == id.to_string()))
}

/// What distinguishes a running resource from others of the same name.
pub(crate) async fn identity(node: &Node, name: &str) -> Result<DataIdentity, RequestError> {
    let resource = node.require(name)?.resource();
    let mut identity = DataIdentity { is_multi_copy: Some(resource.is_multi_copy()), ..DataIdentity::default() };
    if let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) {
        identity.cluster = Some(state.name.clone());
        let volume = state.catalog.volumes.get(name).filter(|volume| volume.host(node.name()).is_some());
        identity.volume_id = volume.map(|volume| volume.id);
        identity.description.history = Some(format!("{:x}", shimai_cluster::catalog::history_id(&state, name)));
    }
    if let Some(volume) = resource.volumes.first()
        && let Ok(superblock) = super::generation_ids::read(volume).await
    {
        let set = &superblock.generations;
        let all = [set.current].into_iter().chain(set.bitmap).chain(set.history);
        identity.generations =
            all.filter(|id| !id.is_none() && !id.is_just_created()).map(GenerationId::masked).collect();
    }
    Ok(identity)
}

fn lines(CheckpointStatus { name, made, changed_bytes, is_on_peer, images }: &CheckpointStatus) -> String {
    let location = if *is_on_peer { "both nodes" } else { "this node" };
    let head = format!("{name}  {}  on {location}  {} KiB changed since", date::date(*made), changed_bytes >> 10);
    images.iter().fold(head, |text, image| format!("{text}\n  {image}"))
}
