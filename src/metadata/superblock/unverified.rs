//! Decodes a superblock and validates it against the device.
//!
//! It combines drbdmeta's checks, the kernel's checks at attach, and a check that no bitmap slot has two owners, which
//! a torn write can cause.

use bytes::Buf;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::NodeId;
use shimai_model::units::SECTOR_BYTES;

use super::copy::trusted_fields;
use super::{
    MAGIC_AT, MAGIC_V08, MAGIC_V08_UNCLEAN, MAGIC_V09, MAGICS_NEWER, MAGICS_OLDER, PEER_ENTRIES, PeerEntry, PeerFlags,
    Superblock, SuperblockError,
};
use crate::METADATA_BLOCK_BYTES;
use crate::layout::{Format, Layout, PEERS_MAX, Placement, Striping};
use crate::superblock::DeviceFlags;

/// A decoded superblock with a valid magic, whose other fields have not been validated yet.
#[derive(Clone, Debug)]
pub struct UnverifiedSuperblock {
    /// The decoded fields, except `node_id` and `bitmap_index`, which need validation first.
    fields: Superblock,
    node_id: i32,
    bitmap_indexes: [i32; PEER_ENTRIES],
}

impl UnverifiedSuperblock {
    /// Detects the format from the magic and decodes the fields, from their checksummed copy if the block has one.
    pub fn decode(bytes: &[u8]) -> Result<Self, SuperblockError> {
        let block = bytes.first_chunk::<METADATA_BLOCK_BYTES>();
        let block = trusted_fields(block.ok_or(SuperblockError::Length { found: bytes.len() })?);
        match (&block[MAGIC_AT..]).get_u32() {
            MAGIC_V08 => Ok(decode_v08(block, false)),
            MAGIC_V08_UNCLEAN => Ok(decode_v08(block, true)),
            MAGIC_V09 => Ok(decode_v09(block)),
            magic if MAGICS_NEWER.contains(&magic) => Err(SuperblockError::NewerVersion { magic }),
            magic if MAGICS_OLDER.contains(&magic) => Err(SuperblockError::OlderVersion { magic }),
            magic => Err(SuperblockError::NoMetadata { magic }),
        }
    }

    /// Whether the block is metadata of any version, also one that cannot be read here.
    #[must_use]
    pub fn is_metadata(bytes: &[u8]) -> bool {
        Self::decode(bytes).map_or_else(|error| !error.is_absence(), |_| true)
    }

    /// Which format the magic names.
    #[must_use]
    pub fn format(&self) -> Format {
        self.fields.format
    }

    /// Validates all fields for a device of `device_bytes` bytes, and returns the superblock with its layout. Refuses
    /// what drbdmeta or the kernel would refuse, except an unclean activity log.
    pub fn judge(self, placement: Placement, device_bytes: u64) -> Result<(Superblock, Layout), SuperblockError> {
        let Self { mut fields, node_id, bitmap_indexes } = self;
        // An external metadata device may have grown; the area keeps the size that it was created with.
        let stated_bytes = u64::from(fields.md_size_sectors) * SECTOR_BYTES;
        let area_bytes = match placement {
            Placement::FlexibleExternal => device_bytes.min(stated_bytes),
            Placement::Internal | Placement::Indexed(_) => device_bytes,
        };
        let layout = Layout::compute_coarse(
            fields.format,
            placement,
            area_bytes,
            fields.max_peers,
            fields.striping,
            fields.bytes_per_bit,
        )?;
        check_offsets(&fields, &layout)?;
        check_agreed_size(&fields, &layout)?;
        if fields.format == Format::V09 {
            fields.node_id = check_node_id(node_id)?;
            for (peer, (entry, index)) in fields.peers.iter_mut().zip(bitmap_indexes).enumerate() {
                entry.bitmap_index = check_bitmap_index(peer, index, fields.max_peers, fields.node_id)?;
            }
            check_slot_owners(&fields.peers)?;
        }
        Ok((fields, layout))
    }
}

fn decode_v08(block: &[u8], unclean_magic: bool) -> UnverifiedSuperblock {
    let mut input = block;
    let mut fields = Superblock::without_layout(Format::V08);
    fields.unclean_magic = unclean_magic;
    fields.effective_size_sectors = input.get_u64();
    fields.generations.current = GenerationId(input.get_u64());
    fields.generations.bitmap[0] = GenerationId(input.get_u64());
    fields.generations.history[0] = GenerationId(input.get_u64());
    fields.generations.history[1] = GenerationId(input.get_u64());
    fields.device_uuid = input.get_u64();
    input.advance(8);
    fields.flags = DeviceFlags(input.get_u32());
    input.advance(4);
    decode_geometry(&mut input, &mut fields);
    let striping = Striping { stripes: input.get_u32(), stripe_blocks: input.get_u32() };
    // Before 8.4 these were reserved bytes, and the log had the size that is the default now.
    let unset = striping.stripes == 0 && striping.stripe_blocks == 0;
    fields.striping = if unset { Striping::default() } else { striping };
    UnverifiedSuperblock { fields, node_id: -1, bitmap_indexes: [-1; PEER_ENTRIES] }
}

fn decode_v09(block: &[u8]) -> UnverifiedSuperblock {
    let mut input = block;
    let mut fields = Superblock::without_layout(Format::V09);
    let mut bitmap_indexes = [-1; PEER_ENTRIES];
    fields.effective_size_sectors = input.get_u64();
    fields.generations.current = GenerationId(input.get_u64());
    fields.members = input.get_u64();
    input.advance(3 * 8);
    fields.device_uuid = input.get_u64();
    fields.flags = DeviceFlags(input.get_u32());
    input.advance(4);
    decode_geometry(&mut input, &mut fields);
    fields.max_peers = input.get_u32();
    let node_id = input.get_i32();
    fields.striping = Striping { stripes: input.get_u32(), stripe_blocks: input.get_u32() };
    input.advance(2 * 4);
    for (peer, entry) in fields.peers.iter_mut().enumerate() {
        fields.generations.bitmap[peer] = GenerationId(input.get_u64());
        entry.bitmap_dagtag = input.get_u64();
        entry.flags = PeerFlags(input.get_u32());
        bitmap_indexes[peer] = input.get_i32();
        input.advance(2 * 4);
    }
    for generation in &mut fields.generations.history {
        *generation = GenerationId(input.get_u64());
    }
    UnverifiedSuperblock { fields, node_id, bitmap_indexes }
}

fn decode_geometry(input: &mut &[u8], fields: &mut Superblock) {
    fields.md_size_sectors = input.get_u32();
    fields.al_offset_sectors = input.get_i32();
    fields.al_nr_extents = input.get_u32();
    fields.bm_offset_sectors = input.get_i32();
    fields.bytes_per_bit = input.get_u32();
    fields.la_peer_max_bio_size = input.get_u32();
}

fn check_offsets(fields: &Superblock, layout: &Layout) -> Result<(), SuperblockError> {
    let rows = [
        ("al_offset", i64::from(layout.al_offset_sectors), i64::from(fields.al_offset_sectors)),
        ("bm_offset", i64::from(layout.bm_offset_sectors), i64::from(fields.bm_offset_sectors)),
        ("md_size_sect", i64::from(layout.md_size_sectors), i64::from(fields.md_size_sectors)),
    ];
    for (field, expected, found) in rows {
        if found != expected {
            return Err(SuperblockError::Field { format: fields.format, field, expected, found });
        }
    }
    Ok(())
}

fn check_agreed_size(fields: &Superblock, layout: &Layout) -> Result<(), SuperblockError> {
    let found = fields.effective_size_sectors;
    let max = layout.usable_sectors;
    if found > max {
        let field = if fields.format == Format::V08 { "la_size_sect" } else { "effective_size" };
        let clamped = |sectors: u64| i64::try_from(sectors).unwrap_or(i64::MAX);
        let max = clamped(max);
        let found = clamped(found);
        return Err(SuperblockError::Range { format: fields.format, field, min: 0, max, found });
    }
    Ok(())
}

fn check_node_id(found: i32) -> Result<Option<NodeId>, SuperblockError> {
    if found == -1 {
        return Ok(None);
    }
    let max = i64::from(NodeId::MAX);
    let field = "node_id";
    let range = SuperblockError::Range { format: Format::V09, field, min: -1, max, found: i64::from(found) };
    u8::try_from(found).ok().and_then(NodeId::new).map(Some).ok_or(range)
}

/// Validates a peer's bitmap index. This node's own entry must have none, or the kernel would treat the slot as a
/// peer's.
fn check_bitmap_index(
    peer: usize,
    found: i32,
    max_peers: u32,
    own: Option<NodeId>,
) -> Result<Option<u32>, SuperblockError> {
    let is_own = own.is_some_and(|own| own.index() == peer);
    let max = if is_own { -1 } else { max_peers.min(PEERS_MAX) as i32 - 1 };
    match found {
        -1 => Ok(None),
        _ if (0..=max).contains(&found) => Ok(Some(found.unsigned_abs())),
        _ => Err(SuperblockError::BitmapIndex { peer, min: -1, max, found }),
    }
}

/// Checks that no bitmap slot has two owners. A torn write that moved a slot between distant entries can cause that.
fn check_slot_owners(peers: &[PeerEntry; PEER_ENTRIES]) -> Result<(), SuperblockError> {
    let mut owners = [None; PEER_ENTRIES];
    for (second, entry) in peers.iter().enumerate() {
        let Some(slot) = entry.bitmap_index else { continue };
        if let Some(first) = owners[slot as usize].replace(second) {
            return Err(SuperblockError::SharedSlot { first, second, slot });
        }
    }
    Ok(())
}
