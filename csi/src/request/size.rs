//! Chooses a size within a caller's range.

use tonic::Status;

use crate::proto::csi::CapacityRange;

/// The catalog rounds sizes up to this unit.
pub(crate) const BLOCK_BYTES: u64 = 4096;

/// The largest volume.
pub(crate) const BYTES_MAX: u64 = 1 << 50;

/// The sizes that a caller accepts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SizeRange {
    /// 0 if the caller has no lower bound.
    pub(crate) required: u64,
    limit: u64,
}

impl SizeRange {
    pub(crate) fn parse(range: Option<CapacityRange>) -> Result<Self, Status> {
        let CapacityRange { required_bytes, limit_bytes } = range.unwrap_or_default();
        match (u64::try_from(required_bytes), u64::try_from(limit_bytes)) {
            (Ok(required), Ok(0)) => Ok(Self { required, limit: BYTES_MAX }),
            (Ok(required), Ok(limit)) if required <= limit => Ok(Self { required, limit: limit.min(BYTES_MAX) }),
            _ => Err(Status::invalid_argument(format!("{required_bytes} to {limit_bytes} bytes is no range of sizes"))),
        }
    }

    pub(crate) fn contains(self, size: u64) -> bool {
        (self.required..=self.limit).contains(&size)
    }

    /// The smallest possible size from `least` on. Without a lower bound, it is as near to `default` as possible.
    pub(crate) fn choose(self, least: u64, default: u64) -> Result<u64, Status> {
        let limit = self.limit;
        let wanted = if self.required == 0 { default.min(limit - limit % BLOCK_BYTES) } else { self.required };
        let size = wanted.max(least).next_multiple_of(BLOCK_BYTES);
        if size > limit {
            return Err(Status::out_of_range(format!("the volume needs {size} bytes, but the limit is {limit}")));
        }
        Ok(size)
    }
}

/// A count in the type that CSI uses.
pub(crate) fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
