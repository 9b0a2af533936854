//! The bytes that stand for a damaged block in a digest and in an undo snapshot.
//!
//! Each sector names its position and its node. So a damaged block differs from that of every other copy, and a
//! placeholder that an application has stored elsewhere is ordinary data.

use bytes::{BufMut, Bytes, BytesMut};
use shimai_checksums::Finding;
use shimai_model::ids::NodeId;
use shimai_model::units::{SECTOR_BYTES, Sector};

use super::is_damaged;

const MAGIC: &[u8] = b"shimai: this sector was damaged\n";

/// Replaces the damaged blocks of `data`, which begins at `start`.
pub(crate) fn replace_damaged(data: Bytes, start: Sector, findings: &[Finding], node: NodeId) -> Bytes {
    if !findings.iter().any(is_damaged) {
        return data;
    }
    let mut data = BytesMut::from(data);
    for (number, mut sector) in (start.0..).zip(data.chunks_exact_mut(SECTOR_BYTES as usize)) {
        let found = findings.binary_search_by_key(&Sector(number).block().0, |finding| finding.block);
        if found.is_ok_and(|at| is_damaged(&findings[at])) {
            sector.fill(0);
            sector.put_slice(MAGIC);
            sector.put_u64(number);
            sector.put_u8(node.index() as u8);
        }
    }
    data.freeze()
}

/// True if `data`, which begins at `start`, has a sector that `replace_damaged` has replaced.
pub(crate) fn is_in(data: &[u8], start: Sector) -> bool {
    (start.0..)
        .zip(data.chunks_exact(SECTOR_BYTES as usize))
        .any(|(number, sector)| sector.strip_prefix(MAGIC).is_some_and(|rest| rest.starts_with(&number.to_be_bytes())))
}

#[cfg(test)]
mod tests {
    use shimai_checksums::Entry;

    use super::*;

    #[test]
    fn only_damaged_blocks_are_replaced_and_only_in_their_own_place_recognized() {
        let findings = [Finding { block: 0, entry: Entry::Unknown }, Finding { block: 1, entry: Entry::Bad(1) }];
        let on = |node| replace_damaged(vec![7; 1024].into(), Sector(7), &findings, NodeId::new(node).unwrap());
        assert_eq!(on(0)[..512], [7; 512]);
        assert_ne!(on(0), on(1));
        assert!(is_in(&on(0), Sector(7)));
        assert!(!is_in(&on(0), Sector(8)));
    }
}
