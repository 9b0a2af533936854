//! Reads the size that a file system, volume manager or partition table states for itself.
//!
//! A file system that ends before the internal metadata stays intact; a longer one would be truncated. Each function
//! reads one format's size from the first bytes of the device.
//!
//! `probe` identifies the format.

use super::{EXT_SUPERBLOCK, has};

/// How much of a device its contents occupy, counted from the start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The contents occupy this many bytes.
    Bytes(u64),
    /// The whole device, because the format uses the device's size.
    Whole,
    /// The size is unknown.
    Unknown,
}

/// The extent of `count` blocks; `Unknown` if a value is missing, or the product is zero or overflows.
fn blocks(count: Option<u64>, block_bytes: Option<u64>) -> Extent {
    match count.zip(block_bytes).and_then(|(count, bytes)| count.checked_mul(bytes)) {
        Some(bytes) if bytes > 0 => Extent::Bytes(bytes),
        _ => Extent::Unknown,
    }
}

fn bytes<const N: usize>(head: &[u8], at: usize) -> Option<[u8; N]> {
    head.get(at..)?.first_chunk().copied()
}

fn le16(head: &[u8], at: usize) -> Option<u64> {
    bytes(head, at).map(|bytes| u16::from_le_bytes(bytes).into())
}

fn le32(head: &[u8], at: usize) -> Option<u64> {
    bytes(head, at).map(|bytes| u32::from_le_bytes(bytes).into())
}

fn le64(head: &[u8], at: usize) -> Option<u64> {
    bytes(head, at).map(u64::from_le_bytes)
}

/// `2^shift` times `unit`, where the shift is a sane one.
fn shifted(unit: u64, shift: Option<u64>) -> Option<u64> {
    shift.filter(|&shift| shift <= 16).map(|shift| unit << shift)
}

pub(super) fn whole(_: &[u8]) -> Extent {
    Extent::Whole
}

pub(super) fn unknown(_: &[u8]) -> Extent {
    Extent::Unknown
}

/// The size of a swap area with 4 KiB pages, from its last page number.
pub(super) fn swap_4k(head: &[u8]) -> Extent {
    swap(head, 4 << 10)
}

/// As [`swap_4k`], on a machine with large pages.
pub(super) fn swap_64k(head: &[u8]) -> Extent {
    swap(head, 64 << 10)
}

fn swap(head: &[u8], page_bytes: u64) -> Extent {
    blocks(le32(head, 0x404).map(|last| last + 1), Some(page_bytes))
}

/// The size of an LVM physical volume. The label at offset `label` points to its header.
pub(super) fn lvm(head: &[u8], label: usize) -> Extent {
    let header = le32(head, label + 0x14).and_then(|offset| label.checked_add(usize::try_from(offset).ok()?));
    let stated = blocks(header.and_then(|header| le64(head, header.checked_add(0x20)?)), Some(1));
    if stated == Extent::Unknown { Extent::Whole } else { stated }
}

/// The size of an ext2/3/4 file system. The block count has a high half only with the feature `64bit`.
pub(super) fn ext(head: &[u8]) -> Extent {
    const INCOMPATIBLE_64BIT: u64 = 0x80;
    let is_wide = le32(head, EXT_SUPERBLOCK + 0x60).is_some_and(|features| features & INCOMPATIBLE_64BIT != 0);
    let high = if is_wide { le32(head, EXT_SUPERBLOCK + 0x150) } else { Some(0) };
    let count = le32(head, EXT_SUPERBLOCK + 0x04).zip(high).map(|(low, high)| high << 32 | low);
    blocks(count, shifted(1024, le32(head, EXT_SUPERBLOCK + 0x18)))
}

pub(super) fn xfs(head: &[u8]) -> Extent {
    let block_bytes = bytes(head, 4).map(|bytes| u32::from_be_bytes(bytes).into());
    blocks(bytes(head, 8).map(u64::from_be_bytes), block_bytes)
}

/// The size of this device's part of a btrfs file system, which may span several devices.
pub(super) fn btrfs(head: &[u8]) -> Extent {
    blocks(le64(head, 0x1_00D1), Some(1))
}

pub(super) fn reiserfs(head: &[u8]) -> Extent {
    blocks(le32(head, 0x1_0000), le16(head, 0x1_002C))
}

/// The size of a JFS file system, which is counted in device blocks.
pub(super) fn jfs(head: &[u8]) -> Extent {
    blocks(le64(head, 0x8008), le32(head, 0x8018))
}

pub(super) fn f2fs(head: &[u8]) -> Extent {
    blocks(le64(head, 0x424), shifted(1, le32(head, 0x410)))
}

/// The size of an NTFS file system, plus the backup boot sector that follows it.
pub(super) fn ntfs(head: &[u8]) -> Extent {
    blocks(le64(head, 0x28).and_then(|sectors| sectors.checked_add(1)), le16(head, 0x0B))
}

pub(super) fn exfat(head: &[u8]) -> Extent {
    blocks(le64(head, 0x48), shifted(1, head.get(0x6C).map(|&shift| shift.into())))
}

/// The size of a FAT file system: the 16-bit sector count, or the 32-bit one if that is 0.
pub(super) fn fat(head: &[u8]) -> Extent {
    let count = le16(head, 0x13).filter(|&small| small > 0).or_else(|| le32(head, 0x20));
    // A boot sector of another kind may say FAT too; a FAT has sectors of a known size.
    let sector_bytes = le16(head, 0x0B).filter(|bytes| bytes.is_power_of_two() && has(head, 0x1FE, &[0x55, 0xAA]));
    blocks(count, sector_bytes)
}

pub(super) fn iso9660(head: &[u8]) -> Extent {
    blocks(le32(head, 0x8050), le16(head, 0x8080))
}

pub(super) fn squashfs(head: &[u8]) -> Extent {
    blocks(le64(head, 0x28), Some(1))
}

pub(super) fn gpt_512(head: &[u8]) -> Extent {
    gpt(head, 512)
}

pub(super) fn gpt_4k(head: &[u8]) -> Extent {
    gpt(head, 4096)
}

/// The table ends with its backup header, which lies behind all partitions.
fn gpt(head: &[u8], sector_bytes: usize) -> Extent {
    let backup = le64(head, sector_bytes + 0x20).filter(|sector| *sector > 0);
    blocks(backup.and_then(|sector| sector.checked_add(1)), Some(sector_bytes as u64))
}

/// The end of the last partition. Logical partitions lie within an extended one. The protective entry of a GPT may
/// claim any size, so it is left out.
pub(super) fn mbr(head: &[u8]) -> Extent {
    const UNUSED: u8 = 0;
    const PROTECTIVE: u8 = 0xEE;
    let entries = (0x1BE..0x1FE).step_by(16).filter(|at| !matches!(head.get(at + 4), Some(&(UNUSED | PROTECTIVE))));
    blocks(entries.filter_map(|at| Some(le32(head, at + 8)? + le32(head, at + 12)?)).max(), Some(512))
}

#[cfg(test)]
mod tests {
    use super::super::{Contents, HEAD_BYTES, probe};
    use super::*;

    fn extent(pieces: &[(usize, &[u8])]) -> Extent {
        let mut head = vec![0; HEAD_BYTES];
        for (offset, bytes) in pieces {
            head[*offset..offset + bytes.len()].copy_from_slice(bytes);
        }
        match probe(&head, &[]) {
            Contents::Data(finding) => finding.extent,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_file_system_states_its_size() {
        type Case = (&'static [(usize, &'static [u8])], Extent);
        const EXT: (usize, &[u8]) = (0x438, &[0x53, 0xEF]);
        let cases: &[Case] = &[
            // 0x4000 blocks of 1 KiB; of 4 KiB; and 2^32 blocks more, if the feature is there.
            (&[EXT, (0x404, &[0, 0x40])], Extent::Bytes(16 << 20)),
            (&[EXT, (0x404, &[0, 0x40]), (0x418, &[2])], Extent::Bytes(64 << 20)),
            (&[EXT, (0x404, &[0, 0x40]), (0x550, &[1])], Extent::Bytes(16 << 20)),
            (&[EXT, (0x404, &[0, 0x40]), (0x550, &[1]), (0x460, &[0x80])], Extent::Bytes((4 << 40) + (16 << 20))),
            (&[(0, b"XFSB\x00\x00\x10\x00\x00\x00\x00\x00\x00\x00\x40\x00")], Extent::Bytes(64 << 20)),
            (&[(0x10040, b"_BHRfS_M"), (0x100D1, &[0, 0, 0, 4])], Extent::Bytes(64 << 20)),
            (&[(0x10034, b"ReIsEr"), (0x10000, &[0, 0x40]), (0x1002C, &[0, 0x10])], Extent::Bytes(64 << 20)),
            (&[(0x8000, b"JFS1"), (0x8008, &[0, 0, 2]), (0x8018, &[0, 2])], Extent::Bytes(64 << 20)),
            (&[(0x400, b"\x10\x20\xF5\xF2"), (0x410, &[12]), (0x424, &[0, 0x40])], Extent::Bytes(64 << 20)),
            (&[(3, b"NTFS    "), (0x0B, &[0, 2]), (0x28, &[0xFF, 0xFF, 1])], Extent::Bytes(64 << 20)),
            (&[(3, b"EXFAT   "), (0x48, &[0, 0, 2]), (0x6C, &[9])], Extent::Bytes(64 << 20)),
            (&[(0x36, b"FAT16"), (0x0B, &[0, 2]), (0x13, &[0, 0x80]), (0x1FE, &[0x55, 0xAA])], Extent::Bytes(16 << 20)),
            (&[(0x52, b"FAT32"), (0x0B, &[0, 2]), (0x20, &[0, 0, 2]), (0x1FE, &[0x55, 0xAA])], Extent::Bytes(64 << 20)),
            (&[(4086, b"SWAPSPACE2"), (0x404, &[0xFF, 0x3F])], Extent::Bytes(64 << 20)),
            (&[(65526, b"SWAPSPACE2"), (0x404, &[0xFF, 3])], Extent::Bytes(64 << 20)),
            (&[(4086, b"SWAP-SPACE")], Extent::Whole),
            (
                &[(0x200, b"LABELONE"), (0x214, &[0x20]), (0x218, b"LVM2 001"), (0x240, &[0, 0, 0, 4])],
                Extent::Bytes(64 << 20),
            ),
            (&[(0x200, b"LABELONE"), (0x218, b"LVM2 001")], Extent::Whole),
            (&[(0, b"LUKS\xBA\xBE\x00\x02")], Extent::Unknown),
            (&[(0x1FE, &[0x55, 0xAA]), (0x1C2, &[0x83])], Extent::Unknown),
            (&[(0x1FE, &[0x55, 0xAA]), (0x1D2, &[0x83]), (0x1D6, &[0, 8, 0, 0, 0, 0x80])], Extent::Bytes(17 << 20)),
            (&[(0x1FE, &[0x55, 0xAA]), (0x1C2, &[0xEE]), (0x1CA, &[0xFF; 4])], Extent::Unknown),
            (&[(0x200, b"EFI PART"), (0x220, &[0xFF, 0xFF, 1])], Extent::Bytes(64 << 20)),
            (&[(0x1000, b"EFI PART"), (0x1020, &[0xFF, 0x3F])], Extent::Bytes(64 << 20)),
            (&[(0x8001, b"CD001"), (0x8050, &[0, 0x80]), (0x8080, &[0, 8])], Extent::Bytes(64 << 20)),
            (&[(0, b"hsqs"), (0x28, &[0, 0, 0, 4])], Extent::Bytes(64 << 20)),
            (&[(100, &[1])], Extent::Unknown),
        ];
        for (pieces, expected) in cases {
            assert_eq!(extent(pieces), *expected, "{pieces:?}");
        }
    }

    #[test]
    fn implausible_size_is_unknown() {
        assert_eq!(extent(&[(0x438, &[0x53, 0xEF])]), Extent::Unknown, "no blocks");
        assert_eq!(extent(&[(0x438, &[0x53, 0xEF]), (0x404, &[1]), (0x418, &[60])]), Extent::Unknown, "a huge block");
        let xfs = [&b"XFSB\xFF\xFF\xFF\xFF"[..], &[0xFF; 8]].concat();
        assert_eq!(extent(&[(0, &xfs)]), Extent::Unknown, "the size overflows");
    }
}
