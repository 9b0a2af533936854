//! Reads, dumps and resolves the sample configuration files. `tests/drbd_utils` compares them with the real `drbdadm`.

use shimai::config::{Config, Files, Unreadable};

use crate::config_samples::{Disk, NODE, data, files, load, normalized_statements};

#[test]
fn a_dump_reads_back_as_itself() {
    for (path, _) in files("accepted") {
        let config = load(&path).unwrap_or_else(|errors| panic!("{errors}"));
        let dump = config.dump(NODE);
        let copy = path.with_file_name("dump.tmp");
        let memory = Redirect { from: copy.to_string_lossy().into_owned(), text: dump.clone() };
        let again = Config::load(&copy.to_string_lossy(), &memory)
            .unwrap_or_else(|errors| panic!("{}: {errors:?}\n{dump}", path.display()));
        assert_eq!(
            normalized_statements(&again.dump(NODE), true),
            normalized_statements(&dump, true),
            "{}",
            path.display()
        );
    }
}

/// A `Files` that reads from disk, except for one file held in memory.
struct Redirect {
    from: String,
    text: String,
}

impl Files for Redirect {
    fn read(&self, path: &str) -> Result<Vec<u8>, Unreadable> {
        if path == self.from { Ok(self.text.clone().into_bytes()) } else { Disk.read(path) }
    }

    fn glob(&self, pattern: &str) -> Vec<String> {
        Disk.glob(pattern)
    }

    fn canonical(&self, path: &str) -> String {
        Disk.canonical(path)
    }
}

#[test]
fn the_example_of_two_nodes_resolves_as_written() {
    let config = load(&data().join("accepted/8/data.res")).expect("the example is valid");
    let resource = config.resolve("data", "ha-node1").expect("ha-node1 is named");
    assert_eq!(resource.peers.len(), 1);
    assert_eq!(resource.peers[0].name, "ha-node2");
    assert_eq!(resource.peers[0].net.after_sb_0pri.as_str(), "discard-younger-primary");
    assert_eq!(resource.volumes[0].disk.as_deref(), Some("/dev/sdb1"));
    assert_eq!(resource.me.address.to_string(), "ipv4 192.168.1.101:7789");
}
