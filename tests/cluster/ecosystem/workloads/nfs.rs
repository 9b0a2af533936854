//! An NFS server under the built-in manager.
//!
//! Everything runs in one guest, so that all leases use one clock. The servers alpha and bravo are containers, each with
//! its own instance of the kernel's NFS server. The guest itself is charlie, the arbiter and the client.

use super::guest::{Guest, Template, retry_command};
use super::writer::{Writer, has_records};
use super::{RESOURCE, START_AS_ROOT, TOOLS, boot_testbed, for_each_command, install};

const MODULES: &[&str] = &["bridge", "veth", "fuse", "loop", "tcp_diag", "nfsd", "nfsv4"];
const SERVERS: [&str; 2] = ["alpha", "bravo"];
const EXPORTED_FILE: &str = "/srv/nfs/share/records";
const IN_SYNC: &str = "shimai status | grep -F 'up to date on [ alpha bravo ]'";

struct Cluster(Guest);

impl Cluster {
    /// The `.res` guide's cluster, with the daemons running as root.
    fn start(guest: Guest) -> Self {
        let cluster = Self(guest);
        cluster
            .0
            .sh("ip link add switch up type bridge && ip link set eth0 master switch && ip address flush eth0 && ip address add 10.77.0.3/24 dev switch");
        // The guest's clock runs while it waits for the host's disk. So disks are in memory, and programs are read early.
        cluster.0.sh(
            "modprobe brd rd_nr=2 rd_size=65536 && mkdir -p /var/lib/shimai && mount -t tmpfs state /var/lib/shimai",
        );
        cluster.0.sh("cat /usr/bin/shimai /usr/sbin/shimaid >/dev/null");
        for (side, name) in SERVERS.into_iter().enumerate() {
            cluster.0.sh(&format!("{TOOLS}/node boot {name} 10.77.0.{}/24 /dev/ram{side}", side + 1));
            cluster.wait(name, "systemctl is-active basic.target");
            cluster.sh(
                name,
                &format!("{START_AS_ROOT} && echo '{RESOURCE}' >/etc/drbd.d/data.res && shimai create-md data"),
            );
        }
        cluster.0.sh(START_AS_ROOT);
        cluster.sh("alpha", "shimai cluster init lab");
        for (name, option) in [("bravo", ""), ("charlie", "--arbiter")] {
            let token = cluster.sh("alpha", "shimai cluster token 2>/dev/null");
            cluster.sh(name, &format!("echo '{token}' | shimai cluster join {option}"));
        }
        cluster.sh("alpha", "shimai resource create data volume promotable && shimai primary --force --yes data");
        cluster.wait("charlie", IN_SYNC);
        cluster
    }

    fn sh(&self, name: &str, line: &str) -> String {
        match name {
            "charlie" => self.0.sh(line),
            "Primary" => self.sh(self.primary(), line),
            _ => self.0.sh(&format!("{TOOLS}/node run {name} <<'NODE'\n{{ {line}\n}} </dev/null\nNODE")),
        }
    }

    fn wait(&self, name: &str, line: &str) -> String {
        self.sh(name, &retry_command(line))
    }

    fn primary(&self) -> &'static str {
        let status = self.wait("charlie", "shimai status | grep 'granted to'");
        SERVERS.into_iter().find(|name| status.contains(&format!("granted to {name}"))).expect("a server is Primary")
    }

    /// Checks that the client continues with `server`, and that this server has the client's lock and records.
    fn assert_served_by(&self, server: &str, writer: &Writer) {
        self.wait(server, "ip address | grep -F 10.77.0.100");
        writer.wait_for_progress();
        self.sh(server, &format!("{} 2>&1 | grep BlockingIOError", try_lock()));
        self.sh(server, &has_records(EXPORTED_FILE, writer.acknowledged()));
    }
}

fn try_lock() -> String {
    format!("python3 -c 'import fcntl; fcntl.lockf(open(\"{EXPORTED_FILE}\", \"a\"), fcntl.LOCK_EX | fcntl.LOCK_NB)'")
}

#[test]
fn nfs_client_keeps_its_open_file_and_lock_through_a_move_and_a_failover() {
    let testbed = boot_testbed(1);
    install(&testbed, 0, "udev nfs-kernel-server");
    let cluster = Cluster::start(Template::new(&testbed, 0, MODULES).boot("charlie", 3));
    // Debian starts the server when it is installed.
    for name in SERVERS {
        cluster.sh(name, "systemctl enable --now nfs-server");
    }
    (0..3).for_each(|index| for_each_command("NFS", index, |name, line| drop(cluster.sh(name, line))));
    let writer = Writer::start(&cluster.0, "fsync", "/mnt/records");
    let first = cluster.primary();
    let second = SERVERS[usize::from(first == SERVERS[0])];
    cluster.assert_served_by(first, &writer);

    cluster.sh(first, &format!("shimai resource move data-clone {second} --promoted"));
    cluster.assert_served_by(second, &writer);
    cluster.sh(first, "! findmnt /srv/nfs && ! findmnt /var/lib/nfs");

    cluster.wait("charlie", IN_SYNC);
    cluster.0.sh(&format!("{TOOLS}/node unplug {second}"));
    cluster.assert_served_by(first, &writer);

    let count = writer.stop(&cluster.0);
    cluster.wait(first, &try_lock());
    cluster.0.sh(&has_records("/mnt/records", count));
}
