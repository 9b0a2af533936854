//! Runs Pacemaker's scheduler, `crm_simulate`, and parses its output.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use shimai::cluster::xml::Element;

use crate::facts::{Action, PlanFacts, reachable};
use crate::generator::UNIQUE;

const PROGRAM: &str = "crm_simulate";

/// The messages with which `crm_simulate` reports an invalid plan, or aborts without one.
const INVALID: [&str; 2] =
    ["An invalid transition was produced", "add_sort_index_to_node_weight: Triggered fatal assertion"];

/// Panics with the package name if `crm_simulate` is missing.
pub(crate) fn ensure_installed() {
    let is_installed = Command::new(PROGRAM).arg("--version").output().is_ok_and(|output| output.status.success());
    assert!(is_installed, "{PROGRAM} is missing; install pacemaker-cli-utils (Debian's name)");
}

/// Injects `events` into the CIB in `input`, and writes the result to `output`.
pub(crate) fn inject(input: &Path, events: &[String], output: &Path) -> Result<(), String> {
    let mut command = Command::new(PROGRAM);
    command.arg("--xml-file").arg(input).arg("--save-input").arg(output).args(events);
    run(&mut command).map(|_| ())
}

/// Returns Pacemaker's plan for the CIB in `input`, or `None` if Pacemaker finds it invalid. Writes the resulting CIB
/// to `output`, with the operation `failing` failed if given.
pub(crate) fn schedule(input: &Path, failing: Option<&str>, output: &Path) -> Result<Option<PlanFacts>, String> {
    let dot = output.with_extension("dot");
    let mut command = Command::new(PROGRAM);
    command.arg("--simulate").arg("--xml-file").arg(input).arg("--output-as=xml");
    command.arg("--save-output").arg(output).arg("--save-dotfile").arg(&dot);
    if let Some(failing) = failing {
        command.arg("--op-fail").arg(failing);
    }
    let text = match run(&mut command) {
        Err(error) if INVALID.iter().any(|words| error.contains(words)) => return Ok(None),
        result => result?,
    };
    let root = Element::parse(&text).map_err(|error| format!("{PROGRAM} says what is no XML: {error}"))?;
    let graph = std::fs::read_to_string(&dot).map_err(|error| error.to_string())?;
    let actions = actions(&root);
    // The graph includes actions on fenced nodes, which are not executed.
    let mut order = order(&graph);
    order.retain(|(first, then)| actions.contains(first) && actions.contains(then));
    let mut facts = PlanFacts { actions, order, ..PlanFacts::default() };
    let before = placements(&root, "cluster_status");
    // `crm_simulate` treats a cancelled monitor as evidence that the service runs, even where it does not.
    let is_restarted = |service: &str, node: &str| {
        let does = |task| facts.has_action(service, task, node);
        let has_run = before.iter().any(|(name, _, place)| name == service && place == node);
        let is_gone = (does("stop") || !has_run) && !does("start") && !does("migrate_from");
        is_gone && ["cancel_10000", "cancel_11000", "cancel_12000"].into_iter().any(does)
    };
    facts.after = placements(&root, "revised_cluster_status")
        .into_iter()
        .filter(|(service, _, node)| !is_restarted(service, node))
        .collect();
    Ok(Some(PlanFacts { report: root, ..facts }))
}

fn run(command: &mut Command) -> Result<String, String> {
    let output = command.env("LC_ALL", "C").output().map_err(|error| error.to_string())?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        return Err(format!("{command:?}: {}\n{stdout}{}", output.status, String::from_utf8_lossy(&output.stderr)));
    }
    Ok(stdout)
}

fn placements(root: &Element, section: &str) -> BTreeSet<(String, String, String)> {
    let mut found = BTreeSet::new();
    let status = root.child(section).and_then(|status| status.child("resources"));
    for service in status.into_iter().flat_map(|status| status.descendants("resource")) {
        let name = without_number(service.attribute("id").unwrap_or_default());
        let role = service.attribute("role").unwrap_or_default().to_owned();
        // A stopped service runs nowhere, even if a node is listed.
        for node in service.children.iter().filter(|child| child.name == "node" && role != "Stopped") {
            found.insert((name.to_owned(), role.clone(), node.attribute("name").unwrap_or_default().to_owned()));
        }
    }
    found
}

fn actions(root: &Element) -> BTreeSet<Action> {
    let mut found = BTreeSet::new();
    for element in root.child("transition").into_iter().flat_map(|transition| &transition.children) {
        let of = |name: &str| element.attribute(name).unwrap_or_default().to_owned();
        let action = match element.name.as_str() {
            // In shimai, the plan's executor sends clone notifications itself.
            "rsc_action" if of("op") == "notify" => continue,
            "rsc_action" => {
                let interval = element.attribute("interval").map(|interval| format!("_{interval}")).unwrap_or_default();
                (without_number(&of("resource")).to_owned(), format!("{}{interval}", of("op")), of("node"))
            }
            "fencing_action" => (of("op"), "fence".into(), of("target")),
            "cluster_action" => (of("id"), of("task"), of("node")),
            _ => continue,
        };
        found.insert(action);
    }
    found
}

/// Strips the instance number from a clone instance, unless its name marks it as globally unique.
pub(crate) fn without_number(name: &str) -> &str {
    match name.rsplit_once(':') {
        Some((name, number)) if !name.ends_with(UNIQUE) && number.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => name,
    }
}

/// Returns the pairs of actions that the dot graph orders, including through pseudo-actions.
fn order(graph: &str) -> BTreeSet<(Action, Action)> {
    let mut names: Vec<&str> = Vec::new();
    let mut edges: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    let is_edge = |line: &&str| line.contains("-> ") && line.contains("style = bold") && !line.contains("notif");
    for line in graph.lines().filter(is_edge) {
        let mut ends = line.split('"').skip(1).step_by(2).map(|name| {
            names.iter().position(|known| *known == name).unwrap_or_else(|| {
                names.push(name);
                names.len() - 1
            })
        });
        if let (Some(first), Some(then)) = (ends.next(), ends.next()) {
            edges.entry(first).or_default().push(then);
        }
    }
    let mut order = BTreeSet::new();
    for begin in 0..names.len() {
        let Some(first) = action(names[begin]) else { continue };
        for end in reachable(begin, &edges) {
            order.extend(action(names[end]).map(|then| (first.clone(), then)));
        }
    }
    order
}

/// Parses a graph label like `web:0_monitor_10000 n1`. Returns `None` for pseudo-actions, which have no node.
fn action(name: &str) -> Option<Action> {
    let (key, node) = name.rsplit_once(' ')?;
    if let Some(rest) = key.strip_prefix("stonith ") {
        return Some((rest.trim_matches('\'').into(), "fence".into(), node.into()));
    }
    if key == "do_shutdown" {
        return Some((String::new(), key.into(), node.into()));
    }
    let (rest, interval) = key.rsplit_once('_')?;
    let long = ["migrate_to", "migrate_from", "clear_failcount"].into_iter().find(|task| rest.ends_with(task));
    let (service, task) = match long {
        Some(task) => (rest.strip_suffix(task)?.strip_suffix('_')?, task),
        None => rest.rsplit_once('_')?,
    };
    let (service, task) = match service.strip_prefix("Cancel ") {
        Some(service) => (service, "cancel"),
        None => (service, task),
    };
    let task = if interval == "0" { task.to_owned() } else { format!("{task}_{interval}") };
    Some((without_number(service).into(), task, node.into()))
}
