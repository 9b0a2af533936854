//! Plans, reviews and commits a command line with the functions that the manager and the daemon call.
//!
//! Storage commands have a short form here, without sizes and certificates. Advice uses the same words.

use std::fmt;

use super::*;
use crate::catalog::forwarded_attachments::{self as forwarded, Purpose};
use crate::catalog::promises::{Consent, ReviewOptions, review};
use crate::commands::{self, AdminOperation, ConfigurationChange, ParsedCommand};
use crate::configuration::{Configuration, tree};
use crate::scheduler::effective;

/// The words of a command or an event.
pub(super) struct Line(Vec<String>);

impl Line {
    pub(super) fn of(text: &str) -> Self {
        Self(text.split(' ').map(str::to_owned).collect())
    }

    pub(super) fn words(&self) -> Vec<&str> {
        self.0.iter().map(String::as_str).collect()
    }

    pub(super) fn has(&self, option: &str) -> bool {
        self.0.iter().any(|word| word == option)
    }

    fn value(&self, option: &str) -> Option<&str> {
        self.0.iter().skip_while(|word| *word != option).nth(1).map(String::as_str)
    }

    pub(super) fn consent(&self) -> Consent {
        match self.words()[..] {
            ["node", "state", _, "gone", ..] => Consent::Unconditional,
            _ if !self.has("--force") => Consent::Plain,
            ["cluster", "leave", ..] => Consent::Unconditional,
            ["volume", "move", ..] => Consent::Forced,
            _ if self.is_action() => Consent::Plain,
            _ => Consent::Forced,
        }
    }

    fn is_action(&self) -> bool {
        matches!(
            self.words()[..],
            ["volume" | "snapshot" | "pool" | "schedule" | "operation", ..] | ["node", "evacuate" | "state", ..]
        )
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(" "))
    }
}

/// A command that has passed its checks and the review.
pub(super) struct Planned {
    pub(super) entry: Option<Entry>,
    reports: Vec<Report>,
    pub(super) warnings: Vec<String>,
}

pub(super) struct Refused {
    pub(super) error: Error,
    is_by_review: bool,
}

fn invalid(error: impl fmt::Display) -> Error {
    Error::usage(error.to_string())
}

impl Model {
    pub(super) fn plan_command(&mut self, line: &Line) -> Result<Planned, Refused> {
        self.cluster.edits += 1;
        let state = &self.cluster.state;
        let mut edit = Edit::new(state, NOW, self.cluster.edits << 32);
        let reports = self.plan_edit(&mut edit, line).map_err(|error| Refused { error, is_by_review: false })?;
        let entry = edit.into_reviewed_entry(self.cluster.edits, "a");
        let options = ReviewOptions::with(line.consent());
        let verdict = entry.as_ref().map(|entry| review(state, entry, &options, NOW)).transpose();
        let verdict = verdict.map_err(|error| Refused { error, is_by_review: true })?;
        Ok(Planned { entry, reports, warnings: verdict.map(|it| it.warnings).unwrap_or_default() })
    }

    /// Returns `None` for a refused command, after it has tried the advice.
    pub(super) fn plan_or_refuse(&mut self, line: &Line) -> Result<Option<Planned>, Violation> {
        let before = self.cluster.state.clone();
        let Refused { error, is_by_review } = match self.plan_command(line) {
            Ok(planned) => return Ok(Some(planned)),
            Err(refused) => refused,
        };
        self.tally.count(if is_by_review { "commands refused by the review" } else { "commands refused before it" });
        self.transcript.push(format!("{line}  # refused: {error}"));
        Invariant::RefusalChangesNothing.require(self.cluster.state == before, || line.to_string())?;
        self.printed_advice(error).iter().try_for_each(|next| self.check_advice(next))?;
        Ok(None)
    }

    /// Returns false if another change has made the entry void.
    pub(super) fn commit_command(&mut self, line: &Line, planned: &Planned) -> Result<bool, Violation> {
        if let Some(entry) = &planned.entry {
            let before = self.cluster.state.clone();
            if !self.cluster.apply(entry) {
                self.tally.count("entries void after a race");
                self.transcript.push(format!("{line}  # void"));
                Invariant::RefusalChangesNothing.require(self.cluster.state == before, || line.to_string())?;
                return Ok(false);
            }
        }
        for report in &planned.reports {
            self.cluster.apply(&Entry::Report(report.clone()));
        }
        self.tally.count(if planned.entry.is_some() { "commands accepted" } else { "commands without an entry" });
        self.transcript.push(format!("{line}{}", if planned.warnings.is_empty() { "" } else { "  # with a warning" }));
        self.has_overridden |= !planned.warnings.is_empty() && line.consent() == Consent::Forced;
        self.note_intent(line);
        Ok(true)
    }

    /// Records what the operator has said, apart from the cluster's own record of it.
    fn note_intent(&mut self, line: &Line) {
        let configuration = self.cluster.state.configuration().unwrap();
        self.needs.retain(|service, _| tree::find(&configuration.services, service).is_some());
        match line.words()[..] {
            ["resource", "create", id, "Dummy", "--with", mount, ..] => {
                if let Some(volume) = machines::Kind::of(configuration, mount).and_then(machines::Kind::into_storage) {
                    self.needs.insert(id.into(), (mount.into(), volume));
                }
            }
            ["node", "evacuate", node, ..] => _ = self.evacuated.insert(node.into()),
            ["node", "state", node, wanted, ..] => {
                self.evacuated.remove(node);
                self.machines.get_mut(node).into_iter().for_each(|machine| machine.is_gone = wanted == "gone");
            }
            ["volume", "adopt" | "import", name, ..] => self.add_found_disks(name),
            _ => {}
        }
    }

    /// Returns the reports that the command commits after its entry.
    fn plan_edit(&self, edit: &mut Edit<'_>, line: &Line) -> Result<Vec<Report>, Error> {
        match line.words()[..] {
            _ if line.is_action() => plan_action(edit, line, &self.cluster.offers)?,
            ["cluster", "leave", node, ..] => {
                // `Manager::dismiss` checks this before the review.
                if self.machines.get(node).is_some_and(|it| !it.running.is_empty()) && !line.has("--force") {
                    return Err(Error::new(format!("services are running on {node}")));
                }
                edit.remove_member(node);
            }
            _ => return plan_cluster_command(edit, line),
        }
        Ok(Vec::new())
    }
}

/// Follows `Manager::execute_once`, without the agents' metadata.
fn plan_cluster_command(edit: &mut Edit<'_>, line: &Line) -> Result<Vec<Report>, Error> {
    let state = edit.state;
    let written = effective::written(state);
    let revision = |number: u64| {
        let found = state.revisions.iter().find(|it| it.number == number);
        found.map(|it| it.configuration.clone()).ok_or_else(|| invalid("there is no such revision"))
    };
    let status = || effective::status(state, true);
    let mut change = match commands::read(&written, &line.0).map_err(invalid)? {
        ParsedCommand::Edit(change) => *change,
        ParsedCommand::Admin(AdminOperation::MoveAway { service, is_lasting, is_for_promoted }) => {
            let ban = (service.as_str(), is_lasting, is_for_promoted);
            commands::service_control::ban_from_current_nodes(&written, &status(), NOW, ban).map_err(invalid)?
        }
        ParsedCommand::Admin(AdminOperation::Operate { service, operation, node, is_forced }) => {
            let wanted = (service.as_str(), operation, node.as_deref(), is_forced);
            commands::service_control::operate(&written, &status(), NOW, wanted).map_err(invalid)?
        }
        // The file is named after the revision that it was saved from.
        ParsedCommand::Admin(AdminOperation::Load { file, replaces, .. }) => {
            let text = commands::render(&revision(file.parse().unwrap())?).join("\n");
            commands::import(&written, &text, replaces).map_err(invalid)?
        }
        ParsedCommand::Admin(AdminOperation::Rollback { to }) => {
            ConfigurationChange { configuration: revision(to)?, ..ConfigurationChange::default() }
        }
        ParsedCommand::Admin(AdminOperation::Cleanup { services, node, .. }) => {
            let all = if services.is_empty() { vec![None] } else { services.into_iter().map(Some).collect() };
            return Ok(all.into_iter().map(|service| Report::Cleanup { service, node: node.clone() }).collect());
        }
        ParsedCommand::Admin(AdminOperation::ChangeVoting(change)) => {
            edit.change_voting(change);
            return Ok(Vec::new());
        }
        ParsedCommand::Admin(AdminOperation::SetClusterStopped(is_stopped)) => {
            return set_cluster_stopped(edit, is_stopped).map(|_| Vec::new());
        }
        ParsedCommand::Admin(
            AdminOperation::QuorumStatus { .. } | AdminOperation::ShowTimeouts | AdminOperation::SetTimeouts(_),
        ) => return Ok(Vec::new()),
        other => panic!("the model cannot run `{line}`: {other:?}"),
    };
    let nodes =
        |configuration: &Configuration| BTreeSet::from_iter(configuration.nodes.iter().map(|it| it.name.clone()));
    if !line.has("rollback") && nodes(&written) != nodes(&change.configuration) {
        return Err(invalid("the nodes of a running cluster are its members"));
    }
    plan_configuration(edit, &mut change, line.consent(), "root", &line.to_string())?;
    Ok(change.reports)
}

/// Follows the daemon's `storage_commands`, without the questions to the nodes.
fn plan_action(edit: &mut Edit<'_>, line: &Line, offers: &NodeOffers) -> Result<(), Error> {
    match line.words()[..] {
        ["pool", "create", name, ..] => create_pool(edit, name, &PoolKind::Directory { path: "/pool".into() }, &[]),
        ["pool", "delete", name, ..] => delete_pool(edit, name).map(drop),
        ["volume", "create", name, ..] => plan_new_volume(edit, line, name, Origin::Blank { size: 64 * MIB }, offers),
        ["volume", "clone", volume, snapshot, name, ..] => {
            plan_new_volume(edit, line, name, Origin::Snapshot { volume, snapshot }, offers)
        }
        ["volume", "forget-client", client, ..] => forget_client(edit, client),
        ["volume", "rebalance", ..] => {
            let mut balance = Balance::of(edit.state);
            let first = balance.surplus_copies(edit.state).first().copied();
            first.map_or(Ok(()), |copy| balance.plan_move(edit, copy, offers).map(drop))
        }
        ["volume", verb, name, ref rest @ ..] => plan_volume_action(edit, line, (verb, name, rest), offers),
        ["node", "evacuate", node, ..] => check_evacuation(edit.state, node, offers),
        ["node", "state", node, wanted, ..] => {
            use MemberState::{AttachOnly, Gone, Leaving, Restarting, Storing};
            let mut states = [Storing, AttachOnly, Restarting, Leaving, Gone].into_iter();
            set_member_state(edit, node, states.find(|it| it.name() == wanted).unwrap())
        }
        ["snapshot", "create", name, snapshot, ..] => request_snapshots(edit, name, &[], snapshot, None).map(drop),
        ["snapshot", "delete", name, snapshot, ..] => delete_snapshot(edit, name, snapshot).map(drop),
        ["snapshot", "rollback", name, snapshot, ..] => plan_rollback(edit, name, snapshot, offers).map(drop),
        ["schedule", "create", name, ..] => {
            let settings = ScheduleSettings { every_seconds: Some(3600), keep: Some(2), ..ScheduleSettings::default() };
            change_schedule(edit, name, &ScheduleId { job: JobKind::Snapshot, name: None }, &settings).map(drop)
        }
        ["schedule", "delete", name, ..] => remove_schedule(edit, name, &JobKind::Snapshot.into()),
        // The model keeps no records of requests, so the volume stands for the request of its operation.
        ["operation", "cancel", name, ..] => {
            let work = edit.volume(name)?.operation.as_ref().ok_or_else(|| invalid("no operation is running"))?.id;
            let volume = Some(name.to_owned());
            cancel_request(
                edit,
                &RequestRecord { volume, work: Some(work), goal: Goal::Committed, ..Default::default() },
            )
        }
        _ => panic!("the model cannot run `{line}`"),
    }
}

fn plan_volume_action(
    edit: &mut Edit<'_>,
    line: &Line,
    (verb, name, rest): (&str, &str, &[&str]),
    offers: &NodeOffers,
) -> Result<(), Error> {
    let copy_on = |node: &str| NewCopy {
        node: node.into(),
        is_diskless: line.has("--diskless"),
        is_asynchronous: line.has("--async"),
        ..NewCopy::default()
    };
    match (verb, rest) {
        ("set", ["--mount", directory, ..]) => plan_mount(edit, name, (directory, None), true).map(drop),
        ("set", ["--no-mount", ..]) => plan_unmount(edit, name),
        ("set", ["--vip" | "--no-vip", ..]) => plan_address(edit, name, line.value("--vip")),
        ("grow", _) => {
            let size = edit.volume(name)?.size + MIB;
            plan_grow(edit, name, size, offers).map(drop)
        }
        ("delete", ["--keep-snapshots", ..]) => plan_delete_data(edit, name, offers).map(drop),
        ("delete", _) => plan_delete(edit, name, false).map(drop),
        ("export", ["--client", client, ..]) => {
            let export = NewExport {
                client: (*client).into(),
                fingerprint: Some(format!("of {client}")),
                is_read_only: Some(line.has("--read-only")),
                is_shared: Some(line.has("--shared")),
                address: line.value("--address").map(str::to_owned),
                port: None,
            };
            export_volume(edit, name, &export).map(drop)
        }
        ("unexport", _) => unexport_volume(edit, name, line.value("--client")).map(drop),
        ("adopt", [node, ..]) => {
            let copy =
                |node: &str| (node.to_owned(), VolumeCopy { disk: found_disk(name, 0), ..VolumeCopy::default() });
            let copies = [copy(node), copy(if *node == "a" { "b" } else { "a" })].into();
            record_adoption(edit, name, Volume { copies, ..found_volume() })
        }
        ("import", [node, ..]) => {
            let import = Import {
                node: (*node).into(),
                disk: found_disk(name, edit.random()),
                generation: 0x7700,
                settings: found_volume(),
                copies: 2,
                ..Import::default()
            };
            record_import(edit, name, &import, offers)
        }
        ("replace-disk", [node, ..]) => plan_replace(edit, name, node, DEFAULT_POOL, offers).map(drop),
        ("add-copy", [node, ..]) => plan_add_copy(edit, name, &copy_on(node), offers).map(drop),
        ("replace-copy", [old, node, ..]) => {
            plan_add_copy(edit, name, &NewCopy { replaces: Some((*old).into()), ..copy_on(node) }, offers).map(drop)
        }
        ("remove-copy", [node, ..]) => plan_remove_copy(edit, name, node),
        ("move-site", [node, ..]) => plan_move_site(edit, name, node).map(drop),
        ("rename", [new, ..]) => plan_rename(edit, name, new, offers).map(drop),
        ("move-pool", [pool, ..]) => plan_pool_move(edit, name, pool, offers),
        ("move", [node, ..]) => plan_move(edit, name, node, line.has("--force")),
        ("attach", _) => plan_attachment(edit, line, name, offers),
        ("detach", _) => plan_detachment(edit, line, name),
        ("convert", ["--multi-copy", ..]) => plan_convert_to_multi_copy(edit, name).map(drop),
        ("convert", _) => plan_convert(edit, name).map(drop),
        _ => panic!("the model cannot run `{line}`"),
    }
}

fn found_disk(name: &str, id: u64) -> Disk {
    let path = format!("/found/{name}");
    Disk { id: DiskId(id), volume: name.into(), pool: Some(DEFAULT_POOL.into()), path, ..Disk::default() }
}

fn found_volume() -> Volume {
    Volume { size: 64 * MIB, pool: DEFAULT_POOL.into(), ..Volume::default() }
}

fn plan_new_volume(
    edit: &mut Edit<'_>,
    line: &Line,
    name: &str,
    origin: Origin<'_>,
    offers: &NodeOffers,
) -> Result<(), Error> {
    let nodes = Vec::from_iter(line.value("--nodes").into_iter().flat_map(|it| it.split(',')).map(str::to_owned));
    let request = NewVolume {
        copies: (!nodes.is_empty()).then_some(nodes.len()),
        nodes,
        mount: line.value("--mount").map(str::to_owned),
        vip: line.value("--vip").map(str::to_owned),
        ..request(name)
    };
    let volume = check_new_volume(edit, &request, origin)?;
    plan_create(edit, &request, origin, volume, offers).map(drop)
}

fn plan_attachment(edit: &mut Edit<'_>, line: &Line, name: &str, offers: &NodeOffers) -> Result<(), Error> {
    let user = (line.value("--on").unwrap_or("a"), None);
    let purpose = match line.value("--snapshot") {
        Some(snapshot) => Purpose::Snapshot(snapshot),
        None if line.has("--incoming") => Purpose::Incoming,
        None if line.has("--migratable") => Purpose::Writer,
        None => return plan_attach(edit, name, user, offers).map(drop),
    };
    forwarded::plan_attach(edit, name, user, purpose).map(drop)
}

fn plan_detachment(edit: &mut Edit<'_>, line: &Line, name: &str) -> Result<(), Error> {
    let user = (line.value("--from"), None);
    let snapshot = line.value("--snapshot");
    match forwarded::select(edit.state, name, user, snapshot)? {
        Some(attachment) => forwarded::plan_detach(edit, name, attachment.id, false),
        None if snapshot.is_some() => {}
        None => _ = plan_detach(edit, name, user, false)?,
    }
    Ok(())
}

/// Plans all moves on trial. The leader commits them one by one.
fn check_evacuation(state: &ClusterState, node: &str, offers: &NodeOffers) -> Result<(), Error> {
    let mut trial = Edit::new(state, NOW, 0);
    host_moves(state, node).try_for_each(|(name, found)| match found {
        HostMove::Due => plan_host_move(&mut trial, name, node, offers).map(drop),
        HostMove::Blocked(obstacle) => Err(obstacle),
        HostMove::Running(_) => Ok(()),
    })
}
