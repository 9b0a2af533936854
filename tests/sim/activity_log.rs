//! The automatic activity log in both simulators. Its tick is scaled down, so that extents are retired between faults.

use std::time::Duration;

use crate::rng::{Rng, mix};

/// The tick of an automatic activity log and the most slots that it may have, or `None` for a fixed log.
pub(crate) type LogScale = Option<(Duration, u16)>;

/// Gives half of the runs an automatic log. Some of those are too small for a large volume.
pub(crate) fn draw_log_scale(seed: u64) -> LogScale {
    let rng = &mut Rng::new(mix(seed ^ 0xac71_0106));
    rng.coin().then(|| (Duration::from_millis(rng.spread(5, 200)), *rng.pick(&[67, 72, 65_534])))
}

/// True if an extent may be in the log without a write: it follows a written one, or is one of the 16 after three
/// consecutive written ones.
pub(crate) fn may_be_logged_ahead(scale: LogScale, extent: u64, is_written: impl Fn(u64) -> bool) -> bool {
    let follows_run = (extent.saturating_sub(16).max(2)..extent).any(|last| (last - 2..=last).all(&is_written));
    scale.is_some() && (follows_run || extent.checked_sub(1).is_some_and(is_written))
}
