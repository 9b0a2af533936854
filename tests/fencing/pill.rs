//! Tests the poison pill between real processes. The victim is this test binary, re-executed with an environment
//! variable.

use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shimai::cluster::fencing::report::ConfirmationSource;
use shimai::cluster::fencing::slot::SelfFenceAction;
use shimai::cluster::fencing::steps::FenceAction;
use shimai::manager::fencing::pill;
use shimai::manager::fencing::slot_watcher::{SlotSettings, SlotWatcher};

use crate::support::{INCARNATION, Survivor, block_on, is_alive, wait_until};
use crate::watchdog::SoftDog;

/// The environment variable with the victim's shared disk. `WATCHDOG` holds its watchdog timeout in seconds.
const DISK: &str = "SHIMAI_TEST_DISK";
const WATCHDOG: &str = "SHIMAI_TEST_WATCHDOG";

/// The victim's exit code after a reboot request. `POWERED_OFF` is for a power-off.
const REBOOTED: i32 = 41;
const POWERED_OFF: i32 = 42;

/// Runs as node n2 until it receives a poison pill.
fn run_as_victim(disk: &str) -> ! {
    let seconds = std::env::var(WATCHDOG).unwrap().parse().unwrap();
    let settings = SlotSettings {
        disk: disk.into(),
        node: "n2".into(),
        incarnation: INCARNATION,
        watchdog: Duration::from_secs(seconds),
    };
    let end = |ending, _: &str| std::process::exit(if ending == SelfFenceAction::Off { POWERED_OFF } else { REBOOTED });
    let _watcher = SlotWatcher::start(settings, end).unwrap();
    loop {
        std::thread::park();
    }
}

fn victim(test: &str, disk: &Path, watchdog: u64) -> Child {
    let mut victim = Command::new(std::env::current_exe().unwrap());
    victim.args(["--exact", test]).env(DISK, disk).env(WATCHDOG, watchdog.to_string());
    victim.spawn().unwrap()
}

fn prepare(dir: &Path) -> std::path::PathBuf {
    let disk = dir.join("shared");
    pill::prepare(&disk, &["n1".into(), "n2".into()], false).unwrap();
    disk
}

#[test]
fn a_node_that_is_told_on_the_disk_ends_itself() {
    if let Ok(disk) = std::env::var(DISK) {
        run_as_victim(&disk);
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = prepare(dir.path());
    let mut victim = victim("pill::a_node_that_is_told_on_the_disk_ends_itself", &disk, 0);
    block_on(async {
        let path = disk.display().to_string();
        let parameters = [("disk", path.as_str())];
        let mut survivor = Survivor::new(dir.path(), &[("pill", "poison-pill", &parameters)], &[]).await;
        wait_for_heartbeat(&survivor).await;
        survivor.fence(FenceAction::Off);
        let confirmation = survivor.confirmation().await;
        assert_eq!(victim.try_wait().unwrap().and_then(|status| status.code()), Some(POWERED_OFF));
        assert_eq!(confirmation.proof, ConfirmationSource::Devices(vec!["pill".into()]));
        assert!(!confirmation.ends_the_run, "a pair does not build on a pill");
    });
}

#[test]
fn a_node_that_hangs_is_reset_by_its_watchdog_before_its_silence_is_believed() {
    if let Ok(disk) = std::env::var(DISK) {
        run_as_victim(&disk);
    }
    let dir = tempfile::tempdir().unwrap();
    let disk = prepare(dir.path());
    let name = "pill::a_node_that_hangs_is_reset_by_its_watchdog_before_its_silence_is_believed";
    let mut victim = victim(name, &disk, 2);
    let process = victim.id();
    block_on(async {
        let path = disk.display().to_string();
        let parameters = [("disk", path.as_str())];
        let mut survivor = Survivor::new(dir.path(), &[("pill", "poison-pill", &parameters)], &[]).await;
        wait_for_heartbeat(&survivor).await;
        kill(Pid::from_raw(process.cast_signed()), Signal::SIGSTOP).unwrap();
        // The frozen victim no longer feeds its watchdog.
        let soft_dog = SoftDog::unfed(process, Duration::from_secs(2));
        survivor.fence(FenceAction::Reboot);
        survivor.confirmation().await;
        assert!(soft_dog.has_fired(), "fencing was confirmed before the watchdog fired");
    });
    victim.wait().unwrap();
    wait_until("the process has exited", || !is_alive(process));
}

/// Waits until the victim's heartbeat is visible on the shared disk.
async fn wait_for_heartbeat(survivor: &Survivor) {
    for _ in 0..20 {
        let findings = survivor.service.check(&[("n2".to_owned(), Default::default())].into()).await;
        if findings.iter().any(|finding| finding.words == "n2 is on") {
            return;
        }
    }
    panic!("the victim does not watch its slot");
}
