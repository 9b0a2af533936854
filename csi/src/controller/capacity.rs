//! GetCapacity.

use tonic::Status;

use crate::Driver;
use crate::names::NODE_TOPOLOGY_KEY;
use crate::proto::csi::{GetCapacityRequest, GetCapacityResponse};
use crate::request::{Capability, CapabilityError, Parameters, signed};

impl Driver {
    /// Returns the size of the largest volume that fits, because a scheduler compares one claim with it.
    pub(crate) async fn capacity(&self, request: GetCapacityRequest) -> Result<GetCapacityResponse, Status> {
        let parameters = Parameters::parse(&request.parameters)?;
        let allowed = Capability::parse_all(&request.volume_capabilities).and_then(|it| parameters.check_allows(&it));
        // The standard provisioner sends a capability without an access mode.
        if !matches!(allowed, Ok(()) | Err(CapabilityError::Missing)) {
            return Ok(GetCapacityResponse::default());
        }
        let copies = parameters.copies();
        let pool = parameters.pool();
        // A volume with several copies can be used on any node.
        let topology = request.accessible_topology.filter(|_| copies == 1).unwrap_or_default();
        let node = topology.segments.get(NODE_TOPOLOGY_KEY);
        let mut pools = self.daemon().pools().await?;
        pools.retain(|it| it.name == pool && node.is_none_or(|node| it.node == *node));
        let mut free: Vec<u64> = pools.into_iter().filter_map(|it| Some(it.usage?.free)).collect();
        free.sort_unstable();
        let room = free.into_iter().nth_back(copies - 1).unwrap_or(0);
        Ok(GetCapacityResponse { available_capacity: signed(without_overhead(room)) })
    }
}

/// Subtracts an upper bound for the metadata and the checksums of a disk.
pub(crate) fn without_overhead(bytes: u64) -> u64 {
    (bytes - bytes / 256).saturating_sub(4 << 20)
}
