//! Passes a request of the management API from the admin socket to the service, and enforces its timeout.

use std::sync::Arc;
use std::time::Duration;

use shimai_api::socket::{Call, Message};
use shimai_api::{ApiError, ErrorKind, Progress, Reply, Request, build};
use shimai_control::Response;

use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::service::{self, Caller};

/// Returns the last line of the reply.
pub(super) async fn answer(
    node: &Arc<Node>,
    caller: &Caller,
    call: Result<Call, ApiError>,
    out: &Arc<ReplySink>,
) -> Vec<u8> {
    let result = async { call_with_timeout(node, caller, call?, out).await };
    result.await.map_or_else(Message::Error, Message::Reply).encode()
}

async fn call_with_timeout(
    node: &Arc<Node>,
    caller: &Caller,
    call: Call,
    out: &Arc<ReplySink>,
) -> Result<Reply, ApiError> {
    let (kind, subject) = match &call.request {
        Request::Change { action, .. } => (ErrorKind::OutcomeUnknown, action.command()),
        Request::Membership(_) => (ErrorKind::OutcomeUnknown, "cluster"),
        Request::Operation(_) => (ErrorKind::Unfinished, "operation"),
        _ => (ErrorKind::Unavailable, "nodes"),
    };
    out.set_waiting_for(subject);
    let work = async { service::call(node, caller, call.request, out).await.map_err(ApiError::from) };
    let Some(limit) = call.timeout_ms.map(Duration::from_millis) else { return work.await };
    tokio::time::timeout(limit, work).await.unwrap_or_else(|_| {
        let seconds = limit.as_secs_f64();
        let waited_for = out.waited_for();
        Err(ApiError::new(kind, format!("timed out after {seconds:.0} s; waited for: {waited_for}")))
    })
}

/// The line for a progress report. The service sends nothing else before its reply.
pub(super) fn encode_progress(response: Response) -> Vec<u8> {
    match response {
        Response::Progress { sentence, percent, .. } => {
            Message::Progress(build!(Progress { activity: sentence, percent })).encode()
        }
        _ => Vec::new(),
    }
}
