//! The file that completes a backup in a bucket. `docs/dev/disk-formats.md` has its layout.
//!
//! Its first line has the headers of the backup's images, which may be in an archive class. Its second line is an index of the
//! earlier backups, so that the next writer need not read their headers. Both only repeat what other files have.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use crc32c::crc32c;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::header::Header;
use super::names::BackupId;
use super::origin::Origin;
use super::qcow2::ImageLabel;

const VERSION: u32 = 1;
const BYTES_MAX: u64 = 64 << 20;
/// Five years of hourly backups, in 4 MiB. The headers of older ones are read each time.
const INDEX_ENTRIES_MAX: usize = 50_000;

/// What the inventory needs from the header of a backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IndexEntry {
    /// The fingerprint of the backup's files in the listing. The entry is void when it differs.
    pub(super) fingerprint: u32,
    pub(super) label: ImageLabel,
    pub(super) origin: Option<Origin>,
    pub(super) history: Option<String>,
    pub(super) is_registered: bool,
}

/// The backups of which all headers were found right.
pub(super) type Index = BTreeMap<BackupId, IndexEntry>;

/// Adjacent entries of the index, with the fields that they share.
#[derive(Serialize, Deserialize)]
struct Group {
    origin: Option<Origin>,
    history: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_registered: bool,
    bytes: u64,
    volumes: u64,
    /// The name, the fingerprint, the checkpoint and its parent.
    backups: Vec<(String, u32, u64, Option<u64>)>,
}

pub(super) fn encode(headers: &BTreeMap<u16, Header>, index: &Index) -> Vec<u8> {
    let entries = Vec::from_iter(index.iter().skip(index.len().saturating_sub(INDEX_ENTRIES_MAX)));
    let shared =
        |it: &IndexEntry| (it.origin.clone(), it.history.clone(), it.is_registered, it.label.bytes, it.label.volumes);
    let groups = entries.chunk_by(|one, next| shared(one.1) == shared(next.1)).map(|group| {
        let (origin, history, is_registered, bytes, volumes) = shared(group[0].1);
        let backups =
            group.iter().map(|(id, it)| (id.to_string(), it.fingerprint, it.label.checkpoint, it.label.parent));
        Group { origin, history, is_registered, bytes, volumes, backups: backups.collect() }
    });
    (encode_line(headers) + &encode_line(&Vec::from_iter(groups))).into_bytes()
}

fn encode_line(value: &impl Serialize) -> String {
    let text = format!("{VERSION} {}", serde_json::to_string(value).expect("all keys are strings or numbers"));
    format!("{:08x} {text}\n", crc32c(text.as_bytes()))
}

pub(super) fn read_headers(file: &mut dyn Read) -> io::Result<BTreeMap<u16, Header>> {
    read_line(file, 0)
}

pub(super) fn read_index(file: &mut dyn Read) -> io::Result<Index> {
    let mut index = Index::new();
    for Group { origin, history, is_registered, bytes, volumes, backups } in read_line::<Vec<Group>>(file, 1)? {
        for (name, fingerprint, checkpoint, parent) in backups {
            let label = ImageLabel { bytes, checkpoint, parent, volumes };
            let entry =
                IndexEntry { fingerprint, label, origin: origin.clone(), history: history.clone(), is_registered };
            index.insert(BackupId::parse(&name).ok_or(ErrorKind::InvalidData)?, entry);
        }
    }
    Ok(index)
}

fn read_line<T: DeserializeOwned>(file: &mut dyn Read, number: usize) -> io::Result<T> {
    let lines: Vec<_> = BufReader::new(file.take(BYTES_MAX)).lines().take(number + 1).collect::<Result<_, _>>()?;
    let is_intact = |(sum, text): &(&str, &str)| *sum == format!("{:08x}", crc32c(text.as_bytes()));
    let checked = lines.get(number).and_then(|line| line.split_once(' ').filter(is_intact)?.1.split_once(' '));
    let (version, json) = checked.ok_or(ErrorKind::InvalidData)?;
    if version.parse() != Ok(VERSION) {
        return Err(io::Error::new(ErrorKind::Unsupported, "a later release has written this backup; upgrade shimai"));
    }
    Ok(serde_json::from_str(json)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_manifest_has_its_header_and_its_index() {
        let stored = include_bytes!(
            "../../tests/compat/fixtures/bucket-backups/vault/data/000003/manifest.6b391f65c478bdb10822668c.in"
        );
        let headers = read_headers(&mut &stored[..]).unwrap();
        let index = read_index(&mut &stored[..]).unwrap();
        assert_eq!(Vec::from_iter(index.keys().map(|it| (it.number, it.tag.is_some()))), [(1, false), (2, true)]);
        assert_eq!(headers[&0].label.parent, index.last_key_value().map(|it| it.1.label.checkpoint));
    }

    #[test]
    fn wrong_bit_is_damage_and_a_later_version_is_not() {
        let label = ImageLabel { bytes: 512, checkpoint: 2, parent: Some(1), volumes: 1 };
        let index = Index::from([(
            BackupId::untagged(2),
            IndexEntry { fingerprint: 7, label, origin: None, history: None, is_registered: true },
        )]);
        let stored = encode(&BTreeMap::new(), &index);
        assert_eq!(read_index(&mut &stored[..]).unwrap(), index);
        for at in 0..stored.len() {
            let mut damaged = stored.clone();
            damaged[at] ^= 1;
            let read = read_headers(&mut &damaged[..]).and_then(|_| read_index(&mut &damaged[..]));
            assert_eq!(read.unwrap_err().kind(), ErrorKind::InvalidData);
        }
        let later = format!("{:08x} 2 []\n", crc32c(b"2 []"));
        assert_eq!(read_headers(&mut later.as_bytes()).unwrap_err().kind(), ErrorKind::Unsupported);
    }
}
