//! Starts a stored cluster in another directory and on other addresses than those where a release has written it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use super::site::Site;

/// The first three numbers of the members' addresses in the fixture.
pub(crate) const FIXTURE_NET: &str = "127.100.100";

/// The length of a record's header, and the alignment of records.
const RECORD_HEADER_BYTES: usize = 16;

/// Starts the current daemons on the stores that these members have in a fixture.
pub(crate) fn start_fixture(name: &str, members: &[&'static str]) -> Site {
    let mut site = Site::with_fixture(name);
    for member in members {
        relocate_store(&site, member);
        site.start(member);
    }
    site
}

/// Makes a store look as if the release had written it here.
///
/// A log names its machine and inode, so that a daemon can reject a copy. The addresses change too, so that tests can
/// run at the same time.
pub(crate) fn relocate_store(site: &Site, member: &str) {
    let [log, snapshot, notes] = ["log", "snapshot", "listen.json"].map(|it| format!("{member}/state/cluster/{it}"));
    fs::write(site.path(&notes), site.text(&notes).replace(FIXTURE_NET, &site.net)).unwrap();
    // Only a store with a catalog has paths. Its fixture names the directory in which it was written.
    let origin = fs::read_to_string(site.path("directory")).ok();
    let relocate = |record: &String| {
        let record = record.replace(FIXTURE_NET, &site.net);
        match &origin {
            Some(origin) => record.replace(&format!("{origin}/"), site.path("").to_str().unwrap()),
            None => record,
        }
    };
    let relocated = |name: &str| -> Vec<String> { read_records(&site.path(name)).iter().map(relocate).collect() };
    write_records(&site.path(&snapshot), &relocated(&snapshot));

    let mut records = relocated(&log);
    let file = fs::metadata(site.path(&log)).unwrap();
    let mut head: Value = serde_json::from_str(&records[0]).unwrap();
    let created = file.created().ok().map(|created| created.duration_since(UNIX_EPOCH).unwrap());
    head["binding"] = json!({
        "machine": fs::read_to_string("/etc/machine-id").unwrap_or_default().trim(),
        "inode": file.ino(),
        "born": created.map(|created| (created.as_secs(), created.subsec_nanos())),
    });
    records[0] = head.to_string();
    write_records(&site.path(&log), &records);
}

/// Reads the release's record format: magic, length, CRC of the payload, CRC of these three, payload, padding.
pub(crate) fn read_records(path: &Path) -> Vec<String> {
    let bytes = fs::read(path).unwrap();
    let mut at = 0;
    let mut records = Vec::new();
    while at < bytes.len() {
        let length = u32::from_le_bytes(bytes[at + 4..at + 8].try_into().unwrap()) as usize;
        // A running daemon may be appending the last record.
        let Some(payload) = bytes[at + RECORD_HEADER_BYTES..].get(..length) else { break };
        records.push(String::from_utf8(payload.to_vec()).unwrap());
        at += (RECORD_HEADER_BYTES + length).next_multiple_of(RECORD_HEADER_BYTES);
    }
    records
}

/// Writes records in the release's format. The file keeps its inode.
pub(crate) fn write_records(path: &Path, records: &[String]) {
    let mut bytes = Vec::new();
    for payload in records.iter().map(String::as_bytes) {
        let header = [*b"smRC", (payload.len() as u32).to_le_bytes(), crc32c::crc32c(payload).to_le_bytes()].concat();
        bytes.extend([&header[..], &crc32c::crc32c(&header).to_le_bytes(), payload].concat());
        bytes.resize(bytes.len().next_multiple_of(RECORD_HEADER_BYTES), 0);
    }
    fs::write(path, bytes).unwrap();
}
