//! Runs a verify, a repair, a backup or a step of a restore of a catalog volume on its Primary, for a member that cannot do it itself.
//!
//! ```text
//!   client ──▶ member ── Start ──▶ the Primary starts a task
//!          ◀──        ── Next ───▶ its next response, or none after a second
//! ```
//!
//! Invariants: a job is forwarded at most once, and never repeated. When the calls stop, the Primary drops the job, as it
//! does for a client of its own that disconnects.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_api::{Change, ForwardBackup, Note, build};
use shimai_backup as backup;
use shimai_backup::requests::PrimaryRequest;
use shimai_cluster::catalog;
use shimai_cluster::catalog::forwarding_gate::snapshot_server;
use shimai_control::private_request::VerifyCommand;
use shimai_control::{Request, Response, Verb};
use shimai_io::random::random_u64;
use shimai_io::task::spawn;
use shimai_manager::consensus::MemberCall;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;
use shimai_model::shell;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::backups;
use super::node::Node;
use crate::host::error::RequestError;
use crate::host::member_calls::{self, AskError, reply};
use crate::host::membership;
use crate::host::reply_sink::{LINES_MAX, ReplySink};
use crate::resources::operate;

/// How long the Primary holds a call while the job has no output.
const OUTPUT_WAIT: Duration = Duration::from_secs(1);
/// How long either side waits for the other.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// What the Primary is asked to do.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Job {
    /// `verify`, `differences` or `repair`.
    Verify(Box<Request>),
    Backup(backup::Job),
    Restore {
        volume: String,
        request: PrimaryRequest,
    },
}

/// A call about the job with a random `id`. The reply is an optional [`Response`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    Start { id: u64, job: Job },
    Next { id: u64 },
}

impl member_calls::Call for Question {
    const TOPIC: &'static str = "on-primary";
    type Reply = Option<Response>;
}

/// Forwards a request that only the Primary can handle, and returns its final response. `None` if it is this node's.
pub(crate) async fn to_primary(
    node: &Node,
    request: &Request,
    out: &ReplySink,
) -> Result<Option<Response>, RequestError> {
    let (Verb::Verify, Some(name)) = (request.verb, &request.resource) else { return Ok(None) };
    let job = Job::Verify(Box::new(request.clone()));
    let Some(primary) = other_primary(node, name, &job) else { return Ok(None) };
    Ok(relay(node, name, &primary, job, out, None).await?)
}

/// Has another node take a backup. The result is unchanged if none can.
pub(crate) async fn take_backup(node: &Node, request: ForwardBackup, out: &ReplySink) -> Result<Change, Error> {
    let ForwardBackup { volume, snapshot, directory, full, keep, recipients, no_encryption, stall_seconds, .. } =
        request;
    if !directory.starts_with('/') && !directory.starts_with("s3://") || keep == Some(0) {
        return Err(Error::usage("a backup needs an absolute directory, and must keep at least one backup"));
    }
    let job = Job::Backup(backup::Job {
        resource: volume.clone(),
        snapshot: snapshot.clone(),
        directory: directory.into(),
        is_full: full,
        keep,
        recipients,
        ends_encryption: no_encryption,
        stall_seconds,
        ..backup::Job::default()
    });
    let runner = match &snapshot {
        Some(snapshot) => other_node_with_snapshot(node, &volume, snapshot)?,
        None => other_primary(node, &volume, &job),
    };
    let Some(primary) = runner else { return check_runs_here(node, &volume).map(|()| Change::default()) };
    let mut lines = Vec::new();
    let Some(last) = relay(node, &volume, &primary, job, out, Some(&mut lines)).await? else {
        return Ok(Change::default());
    };
    if let Some(why) = last.complaint() {
        return Err(Error::of(
            ErrorKind::Failed,
            format!("the backup of {volume} was forwarded to {primary}, and has failed there: {why}"),
        ));
    }
    let notes = [Note::BackupForwarded { volume, node: primary }]
        .into_iter()
        .chain(lines.into_iter().map(|line| Note::BackupOutput { line }));
    Ok(build!(Change { changed: true, notes: notes.map(Into::into).collect() }))
}

/// A node that can read a snapshot, unless this one can.
fn other_node_with_snapshot(node: &Node, name: &str, snapshot: &str) -> Result<Option<String>, Error> {
    let Some(state) = node.try_manager().and_then(|it| it.current_state()) else { return Ok(None) };
    let Some(volume) = state.catalog.volumes.get(name) else { return Ok(None) };
    let record = Object::Snapshot(name).find(&volume.snapshots, snapshot)?;
    match snapshot_server(&state, name, snapshot, node.name()) {
        Some(server) => Ok(Some(server).filter(|it| it != node.name())),
        None if record.parts.contains_key(node.name()) => Ok(None),
        None => {
            let message = format!("cannot back up {name}@{snapshot}: no online node that runs the volume has it");
            Err(Error::of(ErrorKind::Unavailable, message).next(format!("snapshot list {name}")))
        }
    }
}

/// Explains why a backup is not forwarded, if this node cannot take it either.
fn check_runs_here(node: &Node, name: &str) -> Result<(), Error> {
    let Some(state) = node.try_manager().map(|it| it.consensus().latest()) else { return Ok(()) };
    let Some(volume) = state.catalog.volumes.get(name).filter(|it| it.host(node.name()).is_none()) else {
        return Ok(());
    };
    let nodes = Vec::from_iter(volume.copies.keys().map(String::as_str)).join(", ");
    let message = format!(
        "this node has no copy of {name}, and cannot forward the backup without quorum and a Primary; run it on one of these nodes: {nodes}"
    );
    Err(Error::of(ErrorKind::Unavailable, message).next(format!("why {name}", name = shell::quote(name))))
}

/// The Primary of a catalog volume, unless this node can do the work. Either node of a pair can, but a backup needs a copy
/// in sync. For the backup of a Primary without a current copy, a node that has one.
fn other_primary(node: &Node, name: &str, job: &Job) -> Option<String> {
    let state = node.try_manager()?.current_state()?;
    let has_data = |host: &&str| !matches!(job, Job::Backup(_)) || catalog::is_in_sync(&state, name, host);
    let needs_primary =
        state.catalog.volumes.get(name)?.is_multi_copy || node.find(name).is_none() || !has_data(&node.name());
    catalog::holder(&state, name)
        .filter(has_data)
        .or_else(|| catalog::job_runner(&state, name))
        .filter(|primary| needs_primary && *primary != node.name())
        .map(str::to_owned)
}

/// Runs a job on `primary`. Its text goes to `lines` if that is given, and all other output to `out`.
pub(super) async fn relay(
    node: &Node,
    name: &str,
    primary: &str,
    job: Job,
    out: &ReplySink,
    mut lines: Option<&mut Vec<String>>,
) -> Result<Option<Response>, Error> {
    let id = random_u64().map_err(|source| RequestError::System { action: "get random bytes".into(), source })?;
    let mut question = Question::Start { id, job };
    loop {
        let manager = membership::manager(node).await?;
        let next = member_calls::ask(&manager, primary, &question, CALL_TIMEOUT).await;
        drop(manager);
        match next {
            Ok(Some(response)) if response.ends_answer() => return Ok(Some(response)),
            Ok(Some(response)) => match (response, &mut lines) {
                (Response::Text(line), Some(lines)) => lines.push(line),
                (response, _) => out.send(response).await,
            },
            Ok(None) => {}
            // This node's own refusal says where to run the command.
            Err(AskError::Unsupported { .. }) => return Ok(None),
            Err(why) => {
                let message = format!("the command was forwarded to {primary}, and its outcome is unknown: {why}");
                return Err(Error::of(ErrorKind::OutcomeUnknown, message)
                    .next(format!("why {name}", name = shell::quote(name))));
            }
        }
        question = Question::Next { id };
    }
}

/// The jobs that this node runs for other members, by id.
#[derive(Default)]
pub(crate) struct ForwardedJobs(BTreeMap<u64, mpsc::Sender<MemberCall>>);

impl ForwardedJobs {
    /// Passes a call to its job, after starting that if it is new.
    pub(crate) fn serve_call(&mut self, node: Arc<Node>, question: Question, call: MemberCall) {
        self.0.retain(|_, calls| !calls.is_closed());
        let id = match question {
            Question::Start { id, job } => {
                let (sender, calls) = mpsc::channel(1);
                self.0.insert(id, sender);
                spawn(serve(node, job, calls));
                id
            }
            Question::Next { id } => id,
        };
        match self.0.get(&id) {
            Some(calls) => drop(calls.try_send(call)),
            None => call.refuse("the node has restarted, or has given up the command"),
        }
    }
}

async fn serve(node: Arc<Node>, job: Job, mut calls: mpsc::Receiver<MemberCall>) {
    let (sender, mut responses) = mpsc::channel(LINES_MAX);
    let out = Arc::new(ReplySink::new(sender, ""));
    let work = spawn(async move {
        let last = perform(&node, job, &out).await.map_or_else(|error| error.response(), |()| Response::done());
        out.send(last).await;
    });
    while let Ok(Some(call)) = timeout(CALL_TIMEOUT, calls.recv()).await {
        let next = timeout(OUTPUT_WAIT, responses.recv()).await.ok();
        let next = next.map(|response| response.unwrap_or_else(|| RequestError::Interrupted.response()));
        let is_last = next.as_ref().is_some_and(Response::ends_answer);
        reply(call, Ok(next));
        if is_last {
            break;
        }
    }
    work.abort();
}

async fn perform(node: &Arc<Node>, job: Job, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    match job {
        Job::Verify(mut request) => {
            request.verb = Verb::Verify;
            match VerifyCommand::of(&request) {
                Some(subcommand) => super::verify::perform(node, subcommand, &request, out).await,
                None => operate::run_on_all(node, &request, out).await,
            }
        }
        Job::Backup(job) => {
            backups::take(node, &job, out).await?;
            Ok(())
        }
        Job::Restore { volume, request } => super::restores::remote::perform(node, &volume, request, out).await,
    }
}
