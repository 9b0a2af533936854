//! Tests chains whose full backup has a wrong bit.

use std::io::Cursor;

use super::*;
use crate::qcow2::{ImageLabel, Reader, Writer};
use crate::store::Input;

/// The clusters of the full backup. The last one is short, and in a second table.
const CLUSTERS: [u64; 3] = [0, 1, TABLE_CLUSTERS];
const BYTES: u64 = TABLE_CLUSTERS * CLUSTER_BYTES + 512;

/// An image whose `clusters` are filled with its checkpoint.
fn image(checkpoint: u8, clusters: &[u64]) -> Vec<u8> {
    let label =
        ImageLabel { bytes: BYTES, checkpoint: checkpoint.into(), parent: (checkpoint > 1).then_some(1), volumes: 1 };
    let mut writer = Writer::new(Cursor::new(Vec::new()), label);
    for number in clusters {
        writer.put(*number, &vec![checkpoint; CLUSTER_BYTES.min(BYTES - number * CLUSTER_BYTES) as usize]).unwrap();
    }
    writer.finish(None).unwrap().into_inner()
}

/// Adds an incremental backup that replaces all but cluster 1.
fn chain(full: Box<dyn Input>) -> BackedUpVolume {
    let files: [(_, Box<dyn Input>); 2] =
        [("next", Box::new(Cursor::new(image(2, &[0, TABLE_CLUSTERS])))), ("full", full)];
    let images = files.map(|(name, file)| (Location::Directory(name.into()), Reader::new(file).unwrap()));
    BackedUpVolume { number: 0, bytes: BYTES, images: images.into() }
}

/// Flips a bit at `offset` in these clusters of the file: 2, 3 and 6 have data, 4 is a table, and 5 has its checksums.
fn damaged(mut file: Vec<u8>, clusters: &[usize], offset: usize) -> Box<dyn Input> {
    clusters.iter().for_each(|cluster| file[cluster * CLUSTER_BYTES as usize + offset] ^= 1);
    Box::new(Cursor::new(file))
}

fn assert_restorable(mut volume: BackedUpVolume, warnings: usize) {
    assert_eq!(volume.verify().unwrap().len(), warnings);
    let mut found = Vec::new();
    let scanned = volume.scan(&mut |piece| {
        if let Piece::Data(at, mut data) = piece {
            data.dedup();
            found.push((at / CLUSTER_BYTES, data));
        }
        Ok(())
    });
    scanned.unwrap();
    assert_eq!(found, [(0, vec![2]), (1, vec![1]), (TABLE_CLUSTERS, vec![2])]);
}

#[test]
fn damage_in_replaced_blocks_or_in_their_checksums_leaves_the_chain_restorable() {
    for (clusters, warnings) in [(&[][..], 0), (&[2, 6], 1), (&[5], 0)] {
        assert_restorable(chain(damaged(image(1, &CLUSTERS), clusters, 9)), warnings);
    }
    assert!(Reader::new(damaged(image(1, &CLUSTERS), &[2], 9)).unwrap().verify().is_err());
}

#[test]
fn damage_that_is_needed_or_cannot_be_located_fails_the_chain() {
    for (clusters, offset, expected) in [
        (
            &[2, 3][..],
            9,
            "full: its checksum is wrong for the block at byte 65536 of the volume; bad blocks of 64 KiB in all: 1;",
        ),
        (&[2, 5], 9, "full: its checksum is wrong; restore a backup that does not need"),
        // This adds a zero cluster to the table, which only the checksum of the file shows.
        (&[2, 4], 23, "full: its checksum is wrong; restore a backup that does not need"),
    ] {
        let error = chain(damaged(image(1, &CLUSTERS), clusters, offset)).verify().unwrap_err().to_string();
        assert!(error.starts_with(expected), "{error}");
    }
}

#[cfg(feature = "full")]
#[test]
#[expect(deprecated, reason = "the `age` of Debian 12 has only classic keys")]
fn replaced_block_that_fails_its_decryption_leaves_the_chain_restorable() {
    use std::io::Write;

    use age::secrecy::ExposeSecret;

    use crate::encryption::{Identities, encrypt};

    let key = age::x25519::Identity::generate();
    let mut file = Vec::new();
    let mut writer = encrypt(&[key.to_public().to_string()], &mut file).unwrap();
    writer.write_all(&image(1, &CLUSTERS)).unwrap();
    writer.finish().unwrap();
    let identities = Identities::parse(key.to_string().expose_secret()).unwrap();
    assert_restorable(chain(identities.decrypt(damaged(file, &[2], 30_000)).unwrap()), 1);
}
