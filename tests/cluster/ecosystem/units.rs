//! Tests of systemd units that need kernel drivers, run with systemd and udev in a VM (`tests/tools/kernel/system`).
//!
//! They keep two CPUs busy for minutes, so they are among the long runs: `cargo xtask full ecosystem-packages units`.

use super::clients::{PACEMAKER, boot_vm, wait_for_increase};
use super::image::Image;
use super::machine::{Machine, SYSTEM};
use super::testbed::{NAMES, PACKAGE, Testbed, poll_slowly};
use super::{CLIENTS, INSTALL, repo_path};
use crate::doc_cluster::{commands, section};

struct SystemdVm(Machine);

impl SystemdVm {
    fn attached_to(testbed: &Testbed) -> Self {
        std::os::unix::fs::symlink("/", testbed.dir.path().join(SYSTEM)).unwrap();
        Self::boot_on(boot_vm(testbed, 1024))
    }

    fn boot_on(machine: Machine) -> Self {
        machine.sh(&format!("system boot '{}' '{}'", PACKAGE.display(), repo_path("target/udev.deb").display()));
        let system = Self(machine);
        system.wait("systemctl is-active basic.target");
        system
    }

    fn power_cycled(self) -> Self {
        let name = self.0.name;
        let (dir, attachment) = self.0.power_off();
        Self::boot_on(Machine::boot(name, &Image::build(), &dir, attachment))
    }

    fn try_sh(&self, line: &str) -> Result<String, String> {
        let result = self.0.try_sh(&format!("system run <<'END'\n{line}\nEND"));
        if result.exit == 0 { Ok(result.out.trim().into()) } else { Err(result.out) }
    }

    fn sh(&self, line: &str) -> String {
        println!("{line}");
        self.try_sh(line).unwrap_or_else(|why| {
            panic!("{line}: {why}\n{}", self.try_sh("journalctl -n 60").unwrap_or_else(|_| self.0.log_tail()))
        })
    }

    fn wait(&self, line: &str) {
        poll_slowly(line, || self.try_sh(line));
    }

    fn run_section(&self, page: &str, title: &str) {
        commands(section(page, title)).iter().for_each(|line| drop(self.sh(line)));
    }
}

const PSQL: &str = "runuser -u postgres -- psql -v ON_ERROR_STOP=1 -At";

#[test]
fn postgresql_on_the_kernels_device_stays_through_a_failover_and_is_back_after_a_power_cut() {
    let mut testbed = Testbed::new(3, 192).clustered();
    testbed.sh(0, "shimai resource create address vip address=10.77.0.100/24 --with data");
    let client = SystemdVm::attached_to(&testbed);
    client.run_section(CLIENTS, "Mapping at boot");
    client.sh(&format!("{PSQL} -c 'CREATE TABLE book (number serial)' && sync"));
    // One connection, which ends at the first error.
    client.sh(&format!("yes 'INSERT INTO book DEFAULT VALUES; SELECT pg_sleep(0.1);' | {PSQL} >/run/committed 2>&1 &"));
    let rows = || client.sh("cat /run/committed").matches("INSERT").count();
    wait_for_increase("PostgreSQL commits", rows);

    let next = 1 - testbed.wait_until_serving();
    testbed.sh(0, &format!("shimai resource move data-clone {} --promoted", NAMES[next]));
    testbed.wait(next, "shimai check health");
    wait_for_increase("PostgreSQL commits after a move", rows);
    client.sh("systemctl kill --signal KILL shimai-map@nbd0");
    testbed.power_off(testbed.wait_until_serving());
    wait_for_increase("PostgreSQL commits after a failover, with another `map`", rows);
    client.sh("! dmesg | grep -i 'I/O error'");

    // The client boots before any node serves the volume.
    let committed = rows();
    testbed.power_off(1 - next);
    let client = client.power_cycled();
    client.wait("journalctl -b -u shimai-map@nbd0 | grep '/dev/nbd0: '");
    client.sh("systemctl is-active shimai-map@nbd0 | grep activating && ! systemctl is-active postgresql@15-book");
    (0..2).for_each(|side| testbed.power_on(side));
    client.wait(&format!("{PSQL} -c 'SELECT 1'"));
    let found = client.sh(&format!("{PSQL} -c 'SELECT count(*) FROM book WHERE number <= {committed}'"));
    assert_eq!(found, committed.to_string());
    client
        .sh("systemctl stop postgresql@15-book && /usr/lib/postgresql/15/bin/pg_checksums /var/lib/postgresql/15/book");
    client.sh("systemctl stop /var/lib/postgresql && e2fsck -fn /dev/nbd0 && nbd-client -d /dev/nbd0");
    client.wait("systemctl is-active shimai-map@nbd0 | grep -x inactive");
}

#[test]
fn pacemaker_waits_for_the_watchdog_for_longer_than_its_unit_may_take() {
    let testbed = Testbed::new(1, 1);
    let node = SystemdVm::attached_to(&testbed);
    node.0.sh("modprobe softdog");
    let gate = PACEMAKER.split('`').find(|it| it.starts_with("ExecStartPre=")).unwrap();
    let file = "/etc/systemd/system/pacemaker.service.d/gate.conf";
    node.sh(&format!("printf '[Service]\\n%s\\n' \"{gate}\" | install -D -m 644 /dev/stdin {file}"));
    node.run_section(INSTALL, "Privileges");
    // Debian's default Corosync configuration is a one-node cluster.
    node.sh("shimai cluster init own --address 10.77.0.4 && systemctl start corosync && systemctl start --no-block pacemaker");
    node.wait("sleep 5; journalctl -u pacemaker | grep 'timed out'");
    node.sh("! pgrep pacemakerd");
    node.sh("shimai stonith create dog watchdog timeout=60 pcmk_host_list=delta whole-node=true");
    node.wait("crm_mon -1 | grep Online:");
    node.sh("ls -l /proc/$(pidof shimaid)/fd | grep /dev/watchdog");
}
