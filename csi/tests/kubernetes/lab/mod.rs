//! The cluster that the scenarios share: its start, its repair after a scenario, and its logs after a failure.

pub(crate) mod api;
pub(crate) mod daemons;
pub(crate) mod guide;
pub(crate) mod machines;
pub(crate) mod postgres;
pub(crate) mod writer;

use std::fs;
use std::panic::{catch_unwind, resume_unwind};
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use api::{helm, kubectl, list};
use machines::{NODES, SPARE_NODE, cluster};

/// The limit of every wait. The kubelet alone can delay a retry by two minutes.
const TIMEOUT: Duration = Duration::from_secs(240);
/// A longer wait is reported, because it often hides a retry.
const SLOW: Duration = Duration::from_secs(25);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_LINES: usize = 60;

/// Runs a scenario on a healthy cluster without claims. Afterwards, deleting its claims must leave no volume and no disk.
pub(crate) fn scenario(body: fn()) {
    run_alone([repair, body, reset]);
}

/// Runs a scenario on a new cluster without the chart.
pub(crate) fn first_scenario_of_cluster(body: fn()) {
    run_alone([recreate, body, reset]);
}

/// Like [`scenario`], for one whose changes cannot be undone. It then removes the cluster.
pub(crate) fn last_scenario_of_cluster(body: fn()) {
    run_alone([repair, body, || drop(cluster("down"))]);
}

fn repair() {
    if !machines::is_on("control") || catch_unwind(reset).is_err() {
        recreate();
        reset();
    }
}

fn run_alone(steps: [fn(); 3]) {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let started = Instant::now();
    let result = catch_unwind(|| steps.iter().for_each(|step| step()));
    print!("({} s) ", started.elapsed().as_secs());
    if let Err(panic) = result {
        print_logs();
        resume_unwind(panic);
    }
}

/// Destroys etcd and all machines, and starts an empty cluster without the chart.
pub(crate) fn recreate() {
    cluster("down");
    cluster("up");
    api::apply_text(include_str!("../data/snapshot-definitions.yaml"));
}

/// Polls until `probe` returns a value.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = probe() {
            if started.elapsed() > SLOW {
                print!("({what}: {} s) ", started.elapsed().as_secs());
            }
            return value;
        }
        assert!(started.elapsed() < TIMEOUT, "timed out waiting for: {what}");
        sleep(POLL_INTERVAL);
    }
}

#[track_caller]
pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    wait_for(what, || holds().then_some(()));
}

/// Installs the chart with the commands of the guide.
pub(crate) fn install() {
    guide::run("Install");
    wait_until_healthy();
}

/// Upgrades the release to the default values and these arguments of Helm.
pub(crate) fn upgrade(arguments: &str) {
    helm(&format!("upgrade shimai target/dist/shimai-chart.tgz --reset-values {arguments}"));
    wait_until_healthy();
}

/// Deletes the pod of one of the chart's components on a node, and waits for the next one.
pub(crate) fn restart(component: &str, node: &str) {
    let selection = format!("--selector=app.kubernetes.io/component={component} --field-selector=spec.nodeName={node}");
    assert!(kubectl(&format!("delete pods --namespace=shimai {selection}")).contains("deleted"));
    wait_until_healthy();
}

/// Waits until the running nodes are ready members without taints, and all copies are in sync.
#[track_caller]
pub(crate) fn wait_until_healthy() {
    let nodes = machines::running_nodes();
    wait_until("the chart's pods are current and ready", || {
        ["shimai-daemon", "shimai-csi"].iter().all(|name| {
            let set = api::get(&format!("/apis/apps/v1/namespaces/shimai/daemonsets/{name}"));
            let is_observed = set["status"]["observedGeneration"] == set["metadata"]["generation"];
            is_observed && ["updatedNumberScheduled", "numberReady"].iter().all(|key| set["status"][key] == nodes.len())
        })
    });
    wait_until("the nodes are the members, and are online and in sync", || {
        nodes.iter().all(|node| {
            daemons::view_of(node).is_some_and(|view| {
                let is_healthy =
                    view.members.iter().all(|it| it.is_online && !it.is_being_replaced && it.out_of_sync.is_empty());
                is_healthy && view.members.len() == nodes.len()
            })
        })
    });
    wait_until("no node has a taint", || nodes.iter().all(|node| api::taints(node).is_empty()));
}

/// Ends all faults, restores the chart's default values, and deletes the objects of the last scenario.
fn reset() {
    let driver = api::get("/apis/apps/v1/namespaces/shimai/daemonsets/shimai-csi");
    let image = driver["spec"]["template"]["spec"]["containers"][0]["image"].as_str();
    assert!(image.is_none_or(|it| it.ends_with(env!("CARGO_PKG_VERSION"))), "an earlier release is still installed");
    assert!(!machines::is_on(SPARE_NODE), "the spare node is still a member");
    for node in NODES {
        cluster(&if machines::is_on(node) { format!("link {node} up") } else { format!("boot {node}") });
        if api::get(&format!("{}/{node}", api::NODES))["spec"]["unschedulable"] == true {
            kubectl(&format!("uncordon {node}"));
        }
    }
    kubectl("delete statefulsets,pods,pvc,volumesnapshots,volumesnapshotcontents --all --wait=false");
    match machines::try_cluster(&["helm", "--namespace=shimai", "get", "values", "shimai", "--output=json"], "") {
        Err(_) => install(),
        Ok(values) if values.contains(':') => upgrade(""),
        Ok(_) => {}
    }
    for path in [api::PODS, api::CLAIMS, api::VOLUMES] {
        wait_until(&format!("{path} is empty"), || list(path).is_empty());
    }
    wait_until("the catalog is empty", || daemons::volumes().is_empty());
    wait_until("the pools are empty", || machines::disks().is_empty());
    wait_until_healthy();
    kubectl(&format!("delete --raw {}", api::EVENTS));
}

fn print_logs() {
    for command in [
        "kubectl get nodes,pods,pvc,pv --all-namespaces --output=wide",
        "kubectl events",
        "kubectl events --namespace=shimai --types=Warning",
        "kubectl --namespace=shimai exec daemonset/shimai-csi -- shimai volume list",
        "kubectl --namespace=shimai exec daemonset/shimai-csi -- shimai timeline",
    ] {
        let words: Vec<_> = ["on", "control", "timeout", "20"].into_iter().chain(command.split(' ')).collect();
        print_tail(command, &machines::try_cluster(&words, "").unwrap_or_else(|error| error.to_string()));
    }
    for node in machines::ALL_NODES {
        let home = machines::directory().join(node);
        for log in machines::files(&home.join("log/pods"))
            .into_iter()
            .chain([home.join("kubelet.log"), home.join("nomad.log")])
        {
            print_tail(&log.to_string_lossy(), &fs::read_to_string(&log).unwrap_or_default());
        }
    }
}

fn print_tail(title: &str, text: &str) {
    let lines: Vec<_> = text.lines().collect();
    if !lines.is_empty() {
        println!("\n---- {title}\n{}", lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
    }
}
