//! A StatefulSet whose pod appends records to a volume, and the list of the records that it has fsynced.
//!
//! The pod reports through a named pipe, so the list outlives its node and needs no API server. The pipe is mounted read-only,
//! because the driver does not move a pod with a writable host path.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use nix::sys::stat::Mode;
use serde_json::json;

use super::api::{apply, exec, new_claim};
use super::machines::directory;
use super::{wait_for, wait_until};

/// The outcome of one write.
#[derive(Clone, Debug)]
pub(crate) struct Report {
    pub(crate) at: Instant,
    pub(crate) node: String,
    /// Identifies one start of the container.
    run: String,
    record: String,
    is_synced: bool,
}

pub(crate) struct Writer {
    pub(crate) pod: String,
    reports: Arc<Mutex<Vec<Report>>>,
}

impl Writer {
    /// Creates a claim and a StatefulSet, both with this name, and waits for the first record. The pod prefers `node`.
    #[track_caller]
    pub(crate) fn start(name: &str, class: &str, node: &str) -> Self {
        let pipe = directory().join(format!("{name}.pipe"));
        let _ = fs::remove_file(&pipe);
        nix::unistd::mkfifo(&pipe, Mode::S_IRWXU).unwrap();
        // As a writer of the pipe, the test sees no end of file between two pods.
        let lines = BufReader::new(File::options().read(true).write(true).open(&pipe).unwrap()).lines();
        let writer = Self { pod: format!("{name}-0"), reports: Arc::default() };
        let reports = Arc::clone(&writer.reports);
        std::thread::spawn(move || lines.for_each(|line| reports.lock().unwrap().push(parse(&line.unwrap()))));

        let preference =
            json!({ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": [node] }] });
        let pod = json!({
            "affinity": { "nodeAffinity": {
                "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 100, "preference": preference }],
            } },
            "volumes": [
                { "name": "data", "persistentVolumeClaim": { "claimName": name } },
                { "name": "reports", "hostPath": { "path": pipe } },
            ],
            "containers": [{
                "name": "main", "image": "localhost/busybox:test", "command": ["sh", "-c", include_str!("../data/writer.sh")],
                "env": [{ "name": "NODE", "valueFrom": { "fieldRef": { "fieldPath": "spec.nodeName" } } }],
                "volumeMounts": [
                    { "name": "data", "mountPath": "/data" },
                    { "name": "reports", "mountPath": "/reports", "readOnly": true },
                ],
            }],
        });
        let labels = json!({ "app": name });
        let set = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": name },
            "spec": { "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels }, "spec": pod } },
        });
        apply(&[new_claim(name, class), set]);
        assert_eq!(writer.next_write().node, node);
        writer
    }

    fn reports(&self) -> Vec<Report> {
        self.reports.lock().unwrap().clone()
    }

    /// Waits for a record that is fsynced from now on.
    #[track_caller]
    pub(crate) fn next_write(&self) -> Report {
        let now = Instant::now();
        wait_for(&format!("a write of {}", self.pod), || {
            self.reports().into_iter().find(|it| it.is_synced && it.at > now)
        })
    }

    /// Waits for the first fsynced record of a later container than that of `earlier`.
    #[track_caller]
    pub(crate) fn write_after_restart(&self, earlier: &Report) -> Report {
        wait_for(&format!("a write of the next {}", self.pod), || {
            self.reports().into_iter().find(|it| it.is_synced && it.at > earlier.at && it.run != earlier.run)
        })
    }

    #[track_caller]
    pub(crate) fn wait_for_error(&self) {
        wait_until("an I/O error", || self.reports().iter().any(|it| !it.is_synced));
    }

    /// Checks that the first container still writes, and has had no error.
    #[track_caller]
    pub(crate) fn assert_undisturbed(&self) {
        let run = self.next_write().run;
        let disturbance = self.reports().into_iter().find(|it| !it.is_synced || it.run != run);
        assert!(disturbance.is_none(), "{} had an error or was restarted: {disturbance:?}", self.pod);
        self.assert_nothing_lost();
    }

    /// Checks that the pod writes, and that its volume has every fsynced record. Returns their number.
    #[track_caller]
    pub(crate) fn assert_nothing_lost(&self) -> usize {
        self.next_write();
        let synced: Vec<_> = self.reports().into_iter().filter(|it| it.is_synced).collect();
        let file = exec(&self.pod, "cat /data/records");
        let stored: BTreeSet<_> = file.lines().collect();
        let lost: Vec<_> = synced.iter().filter(|it| !stored.contains(it.record.as_str())).collect();
        assert!(lost.is_empty(), "fsynced records are lost: {lost:?}");
        synced.len()
    }
}

fn parse(line: &str) -> Report {
    let (outcome, record) = line.split_once(' ').unwrap();
    let words: Vec<_> = record.split(' ').collect();
    Report {
        at: Instant::now(),
        node: words[0].into(),
        run: words[1].into(),
        record: record.into(),
        is_synced: outcome == "ok",
    }
}
