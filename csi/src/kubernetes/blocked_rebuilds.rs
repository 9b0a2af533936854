//! Reports a claim whose copy cannot be rebuilt, because its pod runs on the only node that could take it.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::Resource;
use shimai_api::view::{ClusterView, NodeState, VolumeView};

use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{handle, volume_name};
use crate::node::is_lost;
use crate::node::spare::needs_only_spare;

fn advice(cluster: &ClusterView, volume: &VolumeView) -> Option<String> {
    let node = &volume.attachment.as_ref().filter(|it| !it.migratable)?.node;
    let old = needs_only_spare(cluster, volume, node)
        .filter(|it| is_lost(it) || it.storage != Some(NodeState::Restarting))?;
    Some(format!(
        "only {node} can take over the copy on {}, but not while it uses the volume as a diskless host; stop the claim's pod \
         and start it again, or add a storage node",
        old.name
    ))
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let cluster = caches.cluster.get()?;
    let storage = caches.storage.get()?;
    let volumes = caches.volumes.get()?;
    let claims = caches.claims.get()?;
    let handle_of = |claim: &PersistentVolumeClaim| handle(volumes.get(volume_name(claim)?)?);
    let job = |volume: &VolumeView| {
        let message = advice(&cluster, volume)?;
        let claim = claims.values().find(|claim| handle_of(claim) == Some(&volume.name))?;
        Some(Job::warning(context, claim.object_ref(&()), "RebuildBlocked", message))
    };
    Some(storage.volumes.iter().filter_map(job).collect())
}

#[cfg(test)]
mod tests {
    use shimai_api::view::AttachmentView;

    use super::*;
    use crate::kubernetes::tests::{build, cluster, storage};

    #[test]
    fn only_a_default_attachment_on_the_last_spare_node_blocks_a_rebuild() {
        for (members, migratable, is_blocked) in
            [("Abc", false, true), ("Abc", true, false), ("Abcd", false, false), ("abc", false, false)]
        {
            let mut volume = storage("ab", 1).volumes.remove(0);
            volume.attachment = Some(build!(AttachmentView { node: "c".into(), migratable }));
            assert_eq!(advice(&cluster(members), &volume).is_some(), is_blocked, "{members}");
        }
    }
}
