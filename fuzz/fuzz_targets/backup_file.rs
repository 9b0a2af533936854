//! Checks that a corrupted backup is either rejected or read back unchanged. Also fuzzes the decoder of a closed disk's
//! saved checkpoints.
#![no_main]

use std::collections::BTreeMap;
use std::io::{self, Cursor};

use libfuzzer_sys::fuzz_target;
use shimai::cli::backup::qcow2::{CLUSTER_BYTES, ImageLabel, Reader, Writer};
use shimai::replica::checkpoints;

fn read(file: Vec<u8>) -> io::Result<(ImageLabel, BTreeMap<u64, Vec<u8>>)> {
    let mut reader = Reader::new(Cursor::new(file))?;
    let mut all = BTreeMap::new();
    reader.verify()?;
    for table in 0..reader.label.tables() {
        for (number, cluster) in reader.clusters(table)? {
            all.insert(number, reader.read(number, cluster)?);
        }
    }
    Ok((reader.label, all))
}

/// Up to four corruptions, each as (cluster of the file, offset in the cluster, new byte).
type Damages = [Option<(u8, u16, u8)>; 4];

fuzz_target!(|input: ([(u16, u8); 2], Damages, &[u8])| {
    let (clusters, damages, kept) = input;
    let found = checkpoints::decode(&[kept, &crc32c::crc32c(kept).to_be_bytes()].concat());
    for mut changes in found.into_iter().flat_map(|(_, all)| all.into_values()) {
        changes.limit(1 << 40);
        changes.mark(0..512);
        assert!(changes.covers(0..512));
    }

    let label = ImageLabel { bytes: CLUSTER_BYTES << 16, checkpoint: 2, parent: Some(1), volumes: 1 };
    let data = |byte| vec![byte; if byte == 0 { 0 } else { CLUSTER_BYTES as usize }];
    let written = BTreeMap::from(clusters.map(|(number, byte)| (u64::from(number), data(byte))));
    let mut writer = Writer::new(Cursor::new(Vec::new()), label);
    written.iter().for_each(|(number, data)| writer.put(*number, data).unwrap());
    let mut file = writer.finish(Some("parent")).unwrap().into_inner();
    for &(cluster, at, byte) in damages.iter().flatten() {
        let at = (usize::from(cluster) << 16 | usize::from(at)) % file.len();
        file[at] = byte;
    }
    match read(file) {
        Ok(read) => assert!(read == (label, written)),
        Err(error) => assert!(damages != [None; 4], "{error}"),
    }
});
