//! Tests of failover alerts and the timeline, with Pacemaker's sample alert agents as Debian installs them.

use std::fs;
use std::path::Path;
use std::process::Child;

use crate::harness::network::inside;
use crate::harness::tools::{find, kill, spawn};
use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};

/// The directory of Pacemaker's sample alert agents on Debian.
const SAMPLES: &str = "/usr/share/pacemaker/alerts";

/// The address of snmptrapd, in a test namespace.
const TRAPS: &str = "10.77.0.254:1162";

/// Minimal stand-ins for the MIBs that Debian's `snmp` lacks, with the names that the sample agent uses.
const MIBS: [(&str, &str); 2] = [
    (
        "SNMPv2-SMI",
        "org OBJECT IDENTIFIER ::= { iso 3 }
dod OBJECT IDENTIFIER ::= { org 6 }
internet OBJECT IDENTIFIER ::= { dod 1 }
mgmt OBJECT IDENTIFIER ::= { internet 2 }
mib-2 OBJECT IDENTIFIER ::= { mgmt 1 }
private OBJECT IDENTIFIER ::= { internet 4 }
enterprises OBJECT IDENTIFIER ::= { private 1 }",
    ),
    (
        "HOST-RESOURCES-MIB",
        "IMPORTS mib-2 FROM SNMPv2-SMI;
host OBJECT IDENTIFIER ::= { mib-2 25 }
hrSystem OBJECT IDENTIFIER ::= { host 1 }
hrSystemDate OBJECT IDENTIFIER ::= { hrSystem 2 }",
    ),
];

/// Configures the sample agent `sample` as an alert with one recipient.
fn create(lab: &Lab, sample: &str, options: &[&str], recipient: &str) {
    let path = Path::new(SAMPLES).join(sample);
    assert!(path.exists(), "{} is missing; install Debian's package pacemaker-common", path.display());
    let path = format!("path={}", path.display());
    lab.nodes[0].ok(&[&["alert", "create", &path, "id=sample", "options"], options].concat());
    lab.nodes[0].ok(&["alert", "recipient", "add", "sample", &format!("value={recipient}")]);
}

/// Waits until, for each entry of `wanted`, one line of the file contains all its strings. Returns the lines.
fn wait_for(path: &Path, wanted: &[&[&str]]) -> Vec<String> {
    until("all alerts are delivered", WAIT_TIMEOUT, || {
        let text = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        let has_line = |parts: &&[&str]| text.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        if wanted.iter().all(has_line) { Ok(text.lines().map(str::to_owned).collect()) } else { Err(text) }
    })
}

#[test]
fn failover_calls_alert_agents_and_appears_in_the_timeline() {
    let mut lab = Lab::new();
    let service = lab.scratch().join("diary");
    create(&lab, "alert_file.sh.sample", &["debug_exec_order=false"], &service.display().to_string());
    let last = lab.nodes[1].ok(&["timeline", "-1", "--json"]);
    let last: serde_json::Value = serde_json::from_str(last.lines().last().expect("the log is not empty")).unwrap();
    let after = format!("--after={}", last["number"]);

    lab.kill(0);
    lab.wait_served_by(1);
    let wanted: [&[&str]; 2] =
        [&["Node 'alpha' is now 'lost'"], &["Resource operation 'promote' for 'data' on 'bravo': ok"]];
    wait_for(&service, &wanted);

    let timeline = |side: usize, language: &str| lab.nodes[side].ok(&["timeline", "-1", &after, "--lang", language]);
    let output = until("the failover is complete in the timeline", WAIT_TIMEOUT, || {
        let output = timeline(1, "en");
        if output.contains("Fail-over from alpha succeeded: data") { Ok(output) } else { Err(output) }
    });
    println!("{output}");
    let expected = [
        "Node alpha is lost",
        "Start to fail-over from alpha: data",
        "data promoted on bravo",
        "Fail-over from alpha succeeded: data",
    ];
    let mut lines = output.lines();
    assert!(expected.iter().all(|parts| lines.any(|line| line.ends_with(parts))), "{output}");
    assert!(output.lines().count() <= 15, "{output}");
    assert!(timeline(1, "ja").contains("ノード alpha が応答しなくなりました"));

    // The returning node has the same timeline, and sends no alerts for old events.
    lab.start(0);
    wait_for(&service, &[&["Node 'alpha' is now 'member'"]]);
    let timeline = |side: usize| lab.nodes[side].shimai(&["timeline", "-1", &after, "--lang", "en"]).out;
    until("both nodes show the same timeline", WAIT_TIMEOUT, || {
        let one = timeline(0);
        let other = timeline(1);
        if one == other && one.contains("Node alpha has joined") { Ok(()) } else { Err(format!("{one}\n{other}")) }
    });
    // On a busy machine alpha may have been lost more than once, and bravo sent an alert each time.
    let service = fs::read_to_string(service).unwrap();
    let output = lab.nodes[1].ok(&["timeline", "-1", "--lang", "en"]);
    let late = service.matches("Node 'alpha' is now 'lost'").count() > output.matches("Node alpha is lost").count();
    println!("{output}\n{service}");
    assert!(!late, "alpha raised an alert for an old event");
}

/// A running snmptrapd. Dropping it kills the process.
struct TrapDaemon(Child);

impl Drop for TrapDaemon {
    fn drop(&mut self) {
        kill(&mut self.0);
    }
}

#[test]
fn failover_sends_snmp_traps() {
    let mut lab = Lab::new();
    let dir = lab.scratch().join("snmp");
    let log = lab.scratch().join("traps");
    fs::create_dir(&dir).unwrap();
    for (name, text) in MIBS {
        fs::write(dir.join(name), format!("{name} DEFINITIONS ::= BEGIN\n{text}\nEND\n")).unwrap();
    }
    let configuration = dir.join("snmptrapd.conf");
    fs::write(&configuration, "disableAuthorization yes\n").unwrap();
    let mut daemon = inside(&lab.network.hub, "snmptrapd");
    // Print numeric OIDs, since no MIBs are loaded, and start each line with the packet type.
    daemon.args(["-f", "-On", "-Lo", "-F", "%P: %v\n", "-C", "-c"]).arg(&configuration).arg(format!("udp:{TRAPS}"));
    let _daemon = TrapDaemon(spawn(daemon.env("MIBS", "").env("SNMP_PERSISTENT_DIR", &dir), &log));
    wait_for(&log, &[&["NET-SNMP version"]]);

    find("snmptrap");
    let persistent = format!("SNMP_PERSISTENT_DIR={0}", dir.display());
    let dirs = format!("MIBDIRS={}:/usr/share/snmp/mibs", dir.display());
    create(&lab, "alert_snmp.sh.sample", &[&persistent, &dirs, "MIBS=PACEMAKER-MIB:HOST-RESOURCES-MIB"], TRAPS);
    lab.kill(0);
    // The OIDs come from Pacemaker's MIB: node, resource, operation and description.
    let lost = [
        "TRAP2, SNMP v2c, community public",
        "= OID: .1.3.6.1.4.1.32723.2.1",
        r#".1.3.6.1.4.1.32723.1.1 = STRING: "alpha""#,
        r#".1.3.6.1.4.1.32723.1.4 = STRING: "lost""#,
    ];
    let promoted = [
        r#".1.3.6.1.4.1.32723.1.1 = STRING: "bravo""#,
        r#".1.3.6.1.4.1.32723.1.2 = STRING: "data""#,
        r#".1.3.6.1.4.1.32723.1.3 = STRING: "promote""#,
        r#".1.3.6.1.4.1.32723.1.4 = STRING: "ok""#,
    ];
    wait_for(&log, &[&lost, &promoted]);
    lab.run(1, "alert update sample meta kinds=attributes");
    let state = dir.join("flag");
    lab.run(
        1,
        &format!("resource create flag ocf:pacemaker:attribute name=rack active_value=seven state={}", state.display()),
    );
    wait_for(&log, &[&[r#".32723.1.8 = STRING: "rack""#, r#".32723.1.9 = STRING: "seven""#]]);
}
