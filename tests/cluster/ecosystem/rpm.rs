//! Tests of the RPM, with Debian's `rpm` on Debian machines: contents, installation, upgrade and removal.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use super::testbed::{PACKAGE, Testbed};
use super::{RES_FILES, repo_path};
use crate::harness::clients::qemu_io;
use crate::harness::tools::{run, tool};

/// Debian's RPM database is empty, so it satisfies no dependency.
const RPM: &str = "rpm --force-debian --nodeps";

static CURRENT: LazyLock<PathBuf> = LazyLock::new(|| build(env!("CARGO_PKG_VERSION")));

/// Builds an uncompressed RPM of the programs under test.
fn build(version: &str) -> PathBuf {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("shimai-{version}.rpm"));
    let mut command = Command::new(repo_path("packaging/build-rpm"));
    command.arg(Path::new(env!("CARGO_BIN_EXE_shimai")).parent().unwrap()).arg(&file);
    run(command.args([version, "--define", "_binary_payload w0.gzdio"]));
    file
}

#[test]
fn rpm_has_the_files_of_the_deb_and_requires_the_glibc_of_its_programs() {
    let database = tempfile::tempdir().unwrap();
    let query = |what: &str| run(tool("rpm").arg("--dbpath").arg(database.path()).args(["-qp", what]).arg(&*CURRENT));
    // The mode and the name of each regular file. The distributions differ in some directories.
    let files = |listing: String| -> BTreeSet<String> {
        let is_shared = |line: &&str| {
            !["/lintian/", "/licenses/", "/copyright", "/changelog.gz"].iter().any(|it| line.contains(it))
        };
        // dpkg-deb shows the second name of a file as `h… NAME link to FIRST`.
        let lines = listing.lines().filter(|line| line.starts_with(['-', 'h'])).filter(is_shared);
        let names = lines.map(|line| line.split(" link to ").next().unwrap());
        names.map(|line| format!("{} {}", &line[1..10], line.rsplit('/').next().unwrap())).collect()
    };
    assert_eq!(files(query("-lv")), files(run(tool("dpkg-deb").arg("--contents").arg(&*PACKAGE))));
    assert!(query("--list").contains("/usr/lib/udev/rules.d/"));
    assert_eq!(query("--configfiles"), "/etc/default/shimai\n/etc/needrestart/conf.d/shimai.conf\n/etc/shimai.conf\n");

    let headers = run(Command::new("objdump").args(["--private-headers", env!("CARGO_BIN_EXE_shimaid")]));
    let versions: Vec<&str> = headers.split_whitespace().filter(|word| word.starts_with("GLIBC_")).collect();
    let required = query("--requires");
    assert!(!versions.is_empty(), "{headers}");
    assert!(versions.iter().all(|version| required.contains(&format!("({version})"))), "{versions:?}\n{required}");
}

#[test]
fn rpm_upgrade_leaves_the_daemon_running_and_removal_keeps_the_data() {
    let testbed = Testbed::new(2, 32);
    let earlier = build("0.0.1");
    for side in 0..2 {
        fs::copy(&earlier, testbed.path(side, "/shimai.rpm")).unwrap();
    }
    testbed.run_section(&RES_FILES.replace("dpkg -i shimai.deb", &format!("{RPM} -i shimai.rpm")), "Replicate a disk");
    testbed.sh_on_both("rpm -V --nodeps shimai && systemctl is-enabled shimaid && id shimai");
    let uri = format!("nbd+unix:///data?socket={}", testbed.path(0, "/run/shimai/data.nbd").display());
    qemu_io(&uri, &["write -P 7 0 1M"]);

    fs::copy(&*CURRENT, testbed.path(0, "/shimai.rpm")).unwrap();
    let daemon = || testbed.sh(0, "systemctl show -P MainPID shimaid");
    let before = daemon();
    let printed = testbed.sh(0, &format!("echo '# edited' >>/etc/default/shimai && {RPM} -U shimai.rpm"));
    assert!(printed.contains("shimaid keeps running the old version"), "{printed}");
    testbed.sh(0, "grep edited /etc/default/shimai && systemctl is-enabled shimaid");

    // The record that `attach-device` leaves for a device.
    let record = "/run/shimai/devices/disks/data.0.name";
    let refusal = testbed.try_sh(0, &format!("install -D /dev/null {record} && {RPM} -e shimai")).unwrap_err();
    assert!(refusal.contains("shimai has block devices here"), "{refusal}");
    assert_eq!(daemon(), before);
    testbed.sh(0, &format!("rm {record} && shimai check primary data"));

    testbed.sh_on_both(&format!("{RPM} -e shimai && ! systemctl is-active shimaid && ! test -e /usr/bin/shimai"));
    testbed.sh(0, "ls /var/lib/shimai/* /etc/drbd.d/data.res /etc/default/shimai.rpmsave");
    testbed.sh_on_both(&format!("{RPM} -i shimai.rpm"));
    testbed.wait(0, "shimai check replica && shimai primary data");
    qemu_io(&uri, &["read -P 7 0 1M"]);
}
