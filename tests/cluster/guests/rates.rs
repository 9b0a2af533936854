//! Measures the kinds of attachment beside each other, on default volumes: `cargo xtask bench attachments`.

use crate::harness::tools::find;
use crate::volume_file_systems::Machines;

const ROUNDS: usize = 5;

/// Each volume's name, the node that attaches it, and the options for that. alpha is the Primary, and charlie has no copy.
const KINDS: [(&str, usize, &str); 3] =
    [("default", 0, ""), ("local", 0, "--migratable"), ("forwarded", 2, "--migratable")];

fn requests_per_second(cluster: &Machines, side: usize, volume: &str, (direction, depth): (&str, u32)) -> f64 {
    let fio = format!(
        "fio --name=rate --filename=/dev/shimai/{volume} --allow_file_create=0 --direct=1 --ioengine=libaio --bs=4k \
         --rw=rand{direction} --iodepth={depth} --time_based --runtime=2 --end_fsync=1 --output-format=json"
    );
    let report: serde_json::Value = serde_json::from_str(&cluster.sh(side, &fio)).unwrap();
    report["jobs"][0][direction]["iops"].as_f64().unwrap()
}

#[test]
fn every_kind_of_attachment_serves_each_load() {
    find("fio");
    let cluster = Machines::with_count(3);
    for (name, side, options) in KINDS {
        cluster.sh(
            0,
            &format!("shimai volume create {name} --size 64M --nodes alpha,bravo; shimai volume move {name} alpha"),
        );
        cluster.sh(
            side,
            &format!(
                "dd if=/dev/urandom of=$(shimai volume attach {name} {options}) bs=1M count=64 conv=fsync,nocreat"
            ),
        );
    }
    for load in [("write", 1), ("write", 32), ("read", 32)] {
        let rounds =
            [(); ROUNDS].map(|()| KINDS.map(|(name, side, _)| requests_per_second(&cluster, side, name, load)));
        for (kind, (name, ..)) in KINDS.iter().enumerate() {
            let mut rates = rounds.map(|round| round[kind]);
            rates.sort_by(f64::total_cmp);
            assert!(rates[0] > 0.0, "{name} has served no request");
            println!("{load:?}, {name}: median {:.0} requests per second, of {rates:.0?}", rates[ROUNDS / 2]);
        }
    }
}
