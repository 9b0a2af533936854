//! A service that needs the volume runs where the volume is served, and nowhere else at the same time.

use crate::harness::wait::until;
use crate::lab::{CLONE, Lab, WAIT_TIMEOUT};
use shimai::io::cgroup::Cgroup;
use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

/// A fake service that keeps one marker file per network namespace and logs its starts and stops. `$1` is the action.
const LOGGED_SERVICE: &str = r#"#!/bin/sh
cd "${0%/*}" || exit 1
me=$(stat -L -c %i /proc/self/ns/net)
case $1 in
    start) [ -e "runs-$me" ] || echo "start $me" >>diary; : >"runs-$me" ;;
    stop) [ ! -e "stuck-$me" ] || exit 1; [ ! -e "runs-$me" ] || echo "stop $me" >>diary; rm -f "runs-$me" ;;
    monitor) [ -e "runs-$me" ] || exit 7 ;;
esac
"#;

/// A test service whose log shows where it was started and stopped.
pub(crate) struct LoggedService {
    dir: PathBuf,
    /// The name of each node in the log: the inode of its network namespace.
    names: [String; 2],
}

impl LoggedService {
    /// Adds the service to the cluster, colocated with and ordered after the promoted volume.
    pub(crate) fn create(lab: &Lab) -> Self {
        let dir = lab.scratch().join("service");
        fs::create_dir(&dir).expect("the directory is writable");
        let script = dir.join("service");
        fs::write(&script, LOGGED_SERVICE).expect("the directory is writable");
        let line = |what: &str| format!("{what}=sh {} {what}", script.display());
        let args = [line("start"), line("stop"), line("monitor")];
        let args: Vec<&str> = args.iter().map(String::as_str).collect();
        let create = ["resource", "create", "shop", "exec"];
        lab.nodes[0].ok(&[&create[..], &args, &["op", "monitor", "interval=2s"]].concat());
        lab.nodes[0].ok(&["constraint", "colocation", "add", "shop", "with", "Promoted", CLONE]);
        lab.nodes[0].ok(&["constraint", "order", "promote", CLONE, "then", "start", "shop"]);
        let name = |side: usize| {
            let path = format!("/run/netns/{}", lab.network.namespaces[side]);
            fs::metadata(path).expect("the namespace is there").ino().to_string()
        };
        Self { dir, names: [name(0), name(1)] }
    }

    pub(crate) fn is_running(&self, side: usize) -> bool {
        self.dir.join(format!("runs-{}", self.names[side])).exists()
    }

    pub(crate) fn wait_at(&self, side: usize) {
        until("the service runs where the volume is", WAIT_TIMEOUT, || {
            if self.is_running(side) { Ok(()) } else { Err(format!("its diary: {:?}", self.entries())) }
        });
    }

    /// Makes every later stop of the service fail on `side`.
    pub(crate) fn fail_stops(&self, side: usize) {
        fs::write(self.dir.join(format!("stuck-{}", self.names[side])), "").expect("the directory is writable");
    }

    /// Records that the service died with node `side`, without a stop action.
    pub(crate) fn record_node_loss(&self, side: usize) {
        let name = &self.names[side];
        fs::remove_file(self.dir.join(format!("runs-{name}"))).expect("the service ran on this node");
        let mut service =
            fs::File::options().append(true).open(self.dir.join("diary")).expect("the service's log exists");
        writeln!(service, "stop {name}").expect("there is room");
    }

    fn entries(&self) -> Vec<(String, usize)> {
        let text = fs::read_to_string(self.dir.join("diary")).unwrap_or_default();
        let entry = |line: &str| {
            let (what, name) = line.split_once(' ').expect("two words");
            (what.to_owned(), self.names.iter().position(|known| known == name).expect("one of the nodes"))
        };
        text.lines().map(entry).collect()
    }

    /// Asserts that the service never ran on two nodes at once.
    ///
    /// # Panics
    /// If it started on one node before it had stopped on the other.
    pub(crate) fn assert_single_instance(&self) {
        let entries = self.entries();
        let mut at = None;
        for (what, side) in &entries {
            match (what.as_str(), at) {
                ("start", None) => at = Some(*side),
                ("stop", Some(_)) => at = None,
                _ => panic!("the service ran on two nodes at once: {entries:?}"),
            }
        }
    }
}

#[test]
fn a_service_follows_its_volume_and_an_isolated_node_stops_it_by_itself() {
    let mut lab = Lab::new();
    let service = LoggedService::create(&lab);
    service.wait_at(0);
    let writer = lab.writer(40);
    let observers = lab.observers();
    lab.nodes[0].ok(&["resource", "move", CLONE, "bravo", "--promoted"]);
    lab.wait_served_by(1);
    service.wait_at(1);
    service.assert_single_instance();
    lab.network.unplug(1);
    lab.wait_served_by(0);
    until("the isolated node has stopped the service", WAIT_TIMEOUT, || {
        if service.is_running(1) { Err("it runs") } else { Ok(()) }
    });
    service.wait_at(0);
    lab.recover(&writer);
    assert!(
        service.is_running(0) && !service.is_running(1),
        "the service must run on exactly one node: {:?}",
        service.entries()
    );
    lab.finish(writer, observers);
}

/// A server that holds a lock and leaves its agent's process group and environment. Its stop action hangs while it
/// lives. `$2` is its name.
const DETACHED_SERVER: &str = r#"cd "${0%/*}" || exit 1
note=$2-$(stat -L -c %i /proc/self/ns/net)
case $1 in
    start) flock -n "$2" true || : >twice
        setsid env -i flock "$2" flock "$note" sh -c 'while [ -e stubborn ]; do sleep 1; done' >/dev/null 2>&1 & ;;
    stop) flock "$note" true ;;
    monitor) ! flock -n "$note" true || exit 7 ;;
esac
"#;

#[test]
fn hung_service_on_an_isolated_node_is_killed_before_it_starts_elsewhere() {
    assert!(Cgroup::of("/".as_ref(), "").is_some(), "this machine has no cgroups of version 2 in /sys/fs/cgroup");
    let lab = Lab::new();
    let script = lab.scratch().join("stubborn");
    fs::write(&script, DETACHED_SERVER).expect("the directory is writable");
    let create = |name: &str| {
        let lines = ["start", "stop", "monitor"].map(|it| format!("{it}=sh {} {it} {name}", script.display()));
        let [start, stop, monitor] = lines.each_ref().map(String::as_str);
        lab.nodes[0].ok(&["resource", "create", name, "exec", start, stop, monitor, "--group", "servers"]);
        lab.wait_for_output(0, &format!("status {name}"), "Started alpha");
    };
    lab.run(0, "node standby bravo");
    // The stop of `second` hangs, so the stop of `first` never starts.
    create("first");
    create("second");
    lab.run(0, "resource defaults resource-stickiness=100");
    lab.run(0, "node unstandby bravo");
    lab.wait_in_sync();
    lab.network.unplug(0);
    lab.wait_for_output(1, "status second", "Started bravo");
    assert!(!lab.scratch().join("twice").exists(), "{}", lab.nodes[0].log_tail());
}
