//! Tests fencing by BMC, and the fallback to the next level when a device fails, falsely reports success, or hangs.

use shimai::cluster::fencing::report::{ConfirmationSource, FenceReport};
use shimai::cluster::fencing::steps::FenceAction;

use crate::bmc::{Bmc, PASSWORD, USER};
use crate::support::{DeviceSpec, INCARNATION, LONG_TIMEOUT, Survivor, block_on, is_alive, script, wait_until};

#[test]
fn a_node_is_powered_off_by_its_bmc_and_on_again() {
    let bmc = Bmc::start();
    let dir = tempfile::tempdir().unwrap();
    let port = bmc.port();
    let secret = format!("@{}", bmc.secret().display());
    // Use the legacy parameter names that many guides have.
    let parameters = [
        ("ipaddr", "127.0.0.1"),
        ("ipport", port.as_str()),
        ("login", USER),
        ("passwd", secret.as_str()),
        ("lanplus", "1"),
        ("cipher", "3"),
        ("pcmk_host_list", "n2"),
    ];
    block_on(async {
        let mut survivor = Survivor::new(dir.path(), &[("bmc2", "fence_ipmilan", &parameters)], &[]).await;
        let findings = survivor.service.check(&[("n2".to_owned(), Default::default())].into()).await;
        let findings: Vec<String> = findings.iter().map(ToString::to_string).collect();
        assert_eq!(findings, ["bmc2: the device responds", "bmc2: n2 is on", "n2: it can be fenced"]);
        let node = bmc.node().unwrap();
        survivor.fence(FenceAction::Reboot);
        let confirmation = survivor.confirmation().await;
        assert!(!is_alive(node), "it is dead when that is said");
        assert_eq!((confirmation.incarnation, confirmation.ends_the_run), (Some(INCARNATION), true));
        wait_until("the node starts again", || bmc.starts() == 2 && bmc.node().is_some_and(is_alive));
        while survivor.service.look(|fencing, _| fencing.is_busy_with("n2")).await {
            tokio::task::yield_now().await;
        }
        let history_text =
            survivor.history().await + &survivor.service.look(|fencing, _| fencing.device_lines()).await.join("\n");
        assert!(
            history_text.contains("fenced, confirmed by bmc2") && history_text.contains("bmc2 on: done"),
            "{history_text}"
        );
        assert!(!history_text.contains(PASSWORD), "{history_text}");
    });
}

#[test]
fn the_next_level_has_its_turn_when_a_bmc_has_no_power() {
    let bmc = Bmc::start();
    let dir = tempfile::tempdir().unwrap();
    let silent_socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = bmc.port();
    let silent = silent_socket.local_addr().unwrap().port().to_string();
    let common = [("ip", "127.0.0.1"), ("username", USER), ("password", PASSWORD), ("lanplus", "1"), ("cipher", "3")];
    let [first, second] =
        [&silent, &port].map(|port| [&common[..], &[("ipport", port.as_str()), ("pcmk_off_timeout", "8")]].concat());
    block_on(async {
        let devices = [("a", "fence_ipmilan", &first[..]), ("b", "fence_ipmilan", &second[..])];
        let mut survivor = Survivor::new(dir.path(), &devices, &["a", "b"]).await;
        let node = bmc.node().unwrap();
        survivor.fence(FenceAction::Off);
        let confirmation = survivor.confirmation().await;
        assert_eq!(confirmation.proof, ConfirmationSource::Devices(vec!["b".into()]));
        assert!(!is_alive(node));
        let history = survivor.history().await;
        assert!(history.contains("level 1, a off: ") && history.contains("level 2, b status: done"), "{history}");
    });
}

#[test]
fn device_that_falsely_reports_success_is_reported_and_skipped() {
    let dir = tempfile::tempdir().unwrap();
    script(dir.path(), "fence_liar", &["on", "off", "status"], "exit 0");
    let state = dir.path().join("dummy");
    std::fs::write(&state, "on").unwrap();
    let state_path = state.display().to_string();
    block_on(async {
        let dummy = [("status_file", state_path.as_str())];
        let devices: [DeviceSpec<'_>; 2] = [("liar", "fence_liar", &[]), ("dummy", "fence_dummy", &dummy)];
        let mut survivor = Survivor::new(dir.path(), &devices, &["liar", "dummy"]).await;
        survivor.fence(FenceAction::Off);
        let first = survivor.report().await;
        assert!(matches!(&first, FenceReport::Lied { device, node } if device == "liar" && node == "n2"), "{first}");
        let confirmation = survivor.confirmation().await;
        assert_eq!(confirmation.proof, ConfirmationSource::Devices(vec!["dummy".into()]));
        assert!(!confirmation.ends_the_run, "nobody has said that this device cuts the power");
        assert_eq!(std::fs::read_to_string(&state).unwrap(), "off");
    });
}

#[test]
fn a_device_that_hangs_is_killed_with_all_it_has_started() {
    let dir = tempfile::tempdir().unwrap();
    let child = dir.path().join("child");
    let body = format!("[ \"$action\" = off ] || exit 0\nsleep 3600 & echo $! >{}; wait", child.display());
    script(dir.path(), "fence_slow", &["off"], &body);
    block_on(async {
        let devices: [DeviceSpec<'_>; 1] = [("slow", "fence_slow", &[("pcmk_off_timeout", "2")])];
        let mut survivor = Survivor::new(dir.path(), &devices, &[]).await;
        survivor.fence(FenceAction::Off);
        let report = tokio::time::timeout(LONG_TIMEOUT, survivor.report()).await.unwrap();
        assert!(report.to_string().contains("level 1, slow off: timed out"), "{report}");
        let child: u32 = std::fs::read_to_string(&child).unwrap().trim().parse().unwrap();
        wait_until("the agent's child process is gone", || !is_alive(child));
    });
}
