//! Decides whether this node has the memory for a change of a volume. A command asks before it plans, and each step checks again.

use shimai_cluster::catalog::Volume;
use shimai_cluster::state::ClusterState;
use shimai_engine::memory::{self, MULTI_COPY_SLOTS};
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The memory that a change leaves for the buffers of the running volumes.
const RESERVE_BYTES: u64 = 64 << 20;

/// Checks that `node`, which is this one, can run the volume `name` with this size and these rules.
pub(super) fn check(state: &ClusterState, node: &str, name: &str, size: u64, is_multi_copy: bool) -> Result<(), Error> {
    let present = state.catalog.volumes.get(name).filter(|volume| volume.copies.contains_key(node));
    memory::check(name, node, added_bytes(present, size, is_multi_copy), RESERVE_BYTES)
        .map_err(|lack| Error::of(ErrorKind::NoSpace, lack.to_string()))
}

/// The memory that is needed beyond that of the `present` copy. A bitmap exchange takes a second bitmap for each slot.
fn added_bytes(present: Option<&Volume>, size: u64, is_multi_copy: bool) -> u64 {
    let slots =
        |size, is_multi_copy| memory::bitmap_bytes(size, if is_multi_copy { MULTI_COPY_SLOTS.into() } else { 1 });
    let before = present.map_or(0, |it| slots(it.size, it.is_multi_copy));
    let after = slots(size, is_multi_copy);
    if after > before { 2 * after - before } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_copy_a_larger_size_or_more_slots_need_memory() {
        let mut pair = Volume::default();
        pair.size = 2 << 40;
        for (present, tib, is_multi_copy, mib) in [
            (None, 1, false, 64),
            (None, 1, true, 256),
            (Some(&pair), 1, false, 0),
            (Some(&pair), 2, false, 0),
            (Some(&pair), 3, false, 128),
            (Some(&pair), 2, true, 448),
        ] {
            assert_eq!(added_bytes(present, tib << 40, is_multi_copy) >> 20, mib);
        }
    }
}
