//! Decodes the calls of other members, and passes each to its handler.
//!
//! Most bodies are a topic, a space and JSON (`member_calls`). The others have irregular forms, which release 0.5.0 sends.

use std::sync::{Arc, Weak};

use shimai_cluster::catalog::{CATALOG_LEVEL, CatalogError};
use shimai_io::task::{spawn, spawn_blocking};
use shimai_manager::consensus::MemberCall;
use shimai_manager::{
    CATALOG_LEVEL_REQUEST, DEFINITION_REQUEST, DRBD_SETUP_REQUEST, LEFT_BEHIND_REQUEST, VERSION_REQUEST,
};
use tokio::sync::mpsc;

use super::node::Node;
use super::volume_definitions;
use crate::host::member_calls::{TYPED_PREFIX, reply};
use crate::monitoring::alerts::delivery::{self, Delivery};
use crate::monitoring::{health, summary, volume_probes};
use crate::resources::rollout::{ActiveRollouts, PhaseRequest};
use crate::resources::{multi_copy, nbd_ports};
use crate::storage::forward::ForwardedJobs;
use crate::storage::restores::imports;
use crate::storage::schedules::trial;
use crate::storage::users::departures;
use crate::storage::volumes::copy_reads;
use crate::storage::{adopt, backup_jobs, backup_targets, export_port, forward, probe, users};
use crate::storage::{pools, snapshots, space};

/// What another member asks for. A `String` is the name of the resource or pool.
enum Request {
    Alert(Box<Delivery>),
    NbdPorts,
    CatalogLevel,
    Version,
    Definition(String),
    DrbdSetup,
    PoolUsage(String),
    PoolSpace,
    UnlistedDisks(String),
    PoolSetup(pools::SetupRequest),
    Snapshot(snapshots::Question),
    BackupJob(Box<backup_jobs::Question>),
    BackupTrial(shimai_backup::Job),
    BackupTransfer(backup_targets::Question),
    Warnings { includes_pools: bool },
    Activity(String),
    CopyStatus(String),
    ExportState((String, u64)),
    VolumeStatus(String),
    VolumeStatuses(Vec<String>),
    VolumeUsers(String),
    UsersLeftBehind(Vec<String>),
    VolumeHost(probe::Needs),
    VolumeAdopt(String),
    Import(imports::primary::Question),
    VolumeRead(copy_reads::CopyRead),
    Rollout(PhaseRequest),
    OnPrimary(forward::Question),
}

impl Request {
    /// Returns `None` for a request that this version does not know.
    fn decode(body: &[u8]) -> Option<Self> {
        use serde_json::from_str;
        let body = body.strip_prefix(TYPED_PREFIX).unwrap_or(body);
        let text = str::from_utf8(body).ok()?;
        let (topic, json) = text.split_once(' ').unwrap_or((text, ""));
        let request = match topic {
            CATALOG_LEVEL_REQUEST => Ok(Self::CatalogLevel),
            VERSION_REQUEST => Ok(Self::Version),
            space::TOPIC => Ok(Self::PoolSpace),
            DRBD_SETUP_REQUEST => Ok(Self::DrbdSetup),
            delivery::TOPIC => from_str(json).map(Self::Alert),
            pools::USAGE_TOPIC => from_str(json).map(Self::PoolUsage),
            pools::unlisted::TOPIC => from_str(json).map(Self::UnlistedDisks),
            pools::SETUP_TOPIC => from_str(json).map(Self::PoolSetup),
            snapshots::TOPIC => from_str(json).map(Self::Snapshot),
            trial::TOPIC => from_str(json).map(Self::BackupTrial),
            backup_jobs::TOPIC => from_str(json).map(Self::BackupJob),
            backup_targets::TOPIC => from_str(json).map(Self::BackupTransfer),
            multi_copy::STATUS_TOPIC => from_str(json).map(Self::CopyStatus),
            health::TOPIC => from_str(json).map(|includes_pools| Self::Warnings { includes_pools }),
            summary::ACTIVITY_TOPIC => from_str(json).map(Self::Activity),
            export_port::TOPIC => from_str(json).map(Self::ExportState),
            probe::STATUS_TOPIC => from_str(json).map(Self::VolumeStatus),
            volume_probes::TOPIC => from_str(json).map(Self::VolumeStatuses),
            users::TOPIC => from_str(json).map(Self::VolumeUsers),
            LEFT_BEHIND_REQUEST => from_str(json).map(Self::UsersLeftBehind),
            probe::HOST_TOPIC => from_str(json).map(Self::VolumeHost),
            forward::TOPIC => from_str(json).map(Self::OnPrimary),
            copy_reads::TOPIC => from_str(json).map(Self::VolumeRead),
            imports::primary::TOPIC => from_str(json).map(Self::Import),
            adopt::TOPIC => from_str(json).map(Self::VolumeAdopt),
            _ if text.starts_with(DEFINITION_REQUEST) => Ok(Self::Definition(text[DEFINITION_REQUEST.len()..].into())),
            _ if body.starts_with(nbd_ports::TABLE_REQUEST) => Ok(Self::NbdPorts),
            _ => from_str(text).map(Self::Rollout),
        };
        request.ok()
    }
}

/// Serves the calls until the manager stops. A handler that can wait runs in its own task.
pub(super) async fn serve(node: Weak<Node>, mut calls: mpsc::UnboundedReceiver<MemberCall>) {
    let (mut rollouts, mut jobs) = (ActiveRollouts::default(), ForwardedJobs::default());
    while let Some((call, node)) = calls.recv().await.zip(node.upgrade()) {
        match Request::decode(&call.body) {
            Some(request) => dispatch(node, request, call, &mut rollouts, &mut jobs),
            None => call.refuse(crate::host::member_calls::UNSUPPORTED),
        }
    }
}

fn dispatch(
    node: Arc<Node>,
    request: Request,
    call: MemberCall,
    rollouts: &mut ActiveRollouts,
    jobs: &mut ForwardedJobs,
) {
    use Request as R;
    match request {
        R::Alert(delivery) => in_task(async move { reply(call, delivery.serve(&node).await) }),
        R::CatalogLevel => reply(call, Ok(CATALOG_LEVEL)),
        R::Version => reply(call, Ok(env!("CARGO_PKG_VERSION"))),
        R::PoolSpace => in_task(async move { reply(call, Ok(space::local_reply(&node).await)) }),
        R::Snapshot(question) => snapshots::serve_call(Arc::clone(&node), question, call),
        R::Rollout(phase) => rollouts.serve_call(Arc::clone(&node), phase, call),
        R::OnPrimary(question) => jobs.serve_call(Arc::clone(&node), question, call),
        R::NbdPorts => in_task(async move { nbd_ports::send_table(&node, call).await }),
        R::Definition(name) => on_thread(move || call.answer(volume_definitions::reply(&node, &name))),
        R::DrbdSetup => in_task(async move { reply(call, Ok(volume_definitions::drbd_setup(node).await)) }),
        R::PoolUsage(pool) => on_thread(move || reply(call, pools::measure(&node, &pool).map_err(Into::into))),
        R::UnlistedDisks(pool) => {
            on_thread(move || reply(call, pools::unlisted::find(&node, &pool).map_err(Into::into)))
        }
        R::PoolSetup(setup) => on_thread(move || reply(call, setup.carry_out(&node).map_err(Into::into))),
        R::BackupJob(question) => in_task(async move { backup_jobs::serve_call(&node, *question, call).await }),
        R::BackupTrial(job) => in_task(async move { reply(call, trial::run_here(&node, job).await) }),
        R::BackupTransfer(question) => {
            in_task(async move { reply(call, backup_targets::serve(&node, question).await) })
        }
        R::CopyStatus(name) => in_task(async move {
            reply(
                call,
                multi_copy::local_copy_status(&node, &name).await.map_err(|error| CatalogError::new(error.to_string())),
            );
        }),
        R::Warnings { includes_pools } => {
            in_task(async move { reply(call, Ok(health::local_reply(&node, includes_pools).await)) })
        }
        R::Activity(name) => in_task(async move { reply(call, Ok(summary::local_activity(&node, &name).await)) }),
        R::ExportState((name, version)) => {
            in_task(async move { reply(call, Ok(export_port::local_state(&node, &name, version).await)) })
        }
        R::VolumeStatus(name) => in_task(async move { reply(call, Ok(probe::local_status(&node, &name).await)) }),
        R::VolumeStatuses(names) => {
            in_task(async move { reply(call, Ok(volume_probes::local_reply(&node, names).await)) })
        }
        R::VolumeUsers(name) => in_task(async move { reply(call, users::local(&node, &name).await) }),
        R::UsersLeftBehind(names) => in_task(async move { reply(call, Ok(departures::sentences(&node, names).await)) }),
        R::VolumeHost(needs) => in_task(async move {
            reply(
                call,
                probe::local_host(Arc::clone(&node), needs).await.map_err(|error| CatalogError::new(error.to_string())),
            )
        }),
        R::Import(question) => in_task(async move { reply(call, imports::primary::serve_call(&node, question).await) }),
        R::VolumeRead(read) => in_task(async move { reply(call, read.serve(Arc::clone(&node)).await) }),
        R::VolumeAdopt(name) => {
            in_task(async move { reply(call, adopt::local_copy(&node, &name).await.map_err(Into::into)) })
        }
    }
}

fn in_task(handler: impl Future<Output = ()> + Send + 'static) {
    spawn(handler);
}

fn on_thread(handler: impl FnOnce() + Send + 'static) {
    spawn_blocking(handler);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_released_form_of_a_body_is_decoded() {
        let decode = |body: &str| Request::decode(body.as_bytes());
        assert!(matches!(decode("catalog-level"), Some(Request::CatalogLevel)));
        assert!(matches!(decode("definition my data"), Some(Request::Definition(name)) if name == "my data"));
        assert!(matches!(decode(r#"volume-users "data""#), Some(Request::VolumeUsers(name)) if name == "data"));
        for body in ["nbd-ports", r#"nbd-ports{"my data":{"offset":0,"served":true}}"#] {
            assert!(matches!(decode(body), Some(Request::NbdPorts)));
        }
        let phase = r#"{"id":1,"resource":"my data","patience":{"secs":1,"nanos":0},"phase":"Prepare"}"#;
        assert!(matches!(decode(phase), Some(Request::Rollout(_))));
    }

    #[test]
    fn unknown_or_malformed_body_is_not_decoded() {
        for body in [&b"pool \"a\""[..], b"pool-usage", b"pool-usage x", b"7", b"pool-usage \xff", b""] {
            assert!(Request::decode(body).is_none(), "{body:?}");
        }
    }
}
