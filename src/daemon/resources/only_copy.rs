//! `verify --wait` and `repair` of a resource that has one copy. Its checksums take the place of a comparison.

use shimai_control::{Request, Response};
use shimai_replica::DifferenceRequest;

use super::running::RunningResource;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

/// True if this node has the only copy, and it has checksums.
pub(super) async fn is_checked_here(running: &RunningResource) -> bool {
    running.detailed_status().await.is_ok_and(|status| {
        let copies = status.copies.as_ref().map(|it| it.disks().count());
        status.has_checksums() && (status.peers.is_empty() || copies == Some(1))
    })
}

pub(super) async fn verify(running: &RunningResource, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    out.set_waiting_for(format!("the scrub of {}", running.name()));
    run(running, request, DifferenceRequest::Scrub, out).await
}

pub(super) async fn repair(running: &RunningResource, request: &Request, out: &ReplySink) -> Result<(), RequestError> {
    let name = running.name();
    let own = running.resource().me.name;
    if request.options.keep.as_ref() != Some(&own) {
        let message = format!("{name} has no other copy; to accept its damaged blocks as they are, give --from {own}");
        return Err(RequestError::Unknown { message });
    }
    run(running, request, DifferenceRequest::AcceptBadBlocks, out).await
}

async fn run(
    running: &RunningResource,
    request: &Request,
    work: DifferenceRequest,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let resource = running.resource();
    let mut result = Ok(());
    for volume in running.volumes(request.volume)? {
        let done = running.request_difference(volume, work).await;
        if done.is_ok() {
            let name = &resource.name;
            let number = resource.volumes[volume].number;
            out.send(Response::Text(format!("{name}/{number}: no block fails its checksum"))).await;
        }
        result = result.and(done);
    }
    result
}
