//! The review of changes, for the promises that no single command owns.

use super::copies::{assert_refused, instead_of};
use super::*;
use crate::catalog::promises::{ReviewOptions, Verdict, effects_of_reports, lost_with, review};
use crate::commands::{self, AdminOperation, ParsedCommand};
use crate::report::health::of_promises;
use crate::scheduler::{effective, schedule};
use crate::state::storage::{self, StorageCondition, StorageProblem, StorageReport};
use crate::status::plan::{Action, Task};
use crate::status::{OperationRecord, code};

const NOW: Timestamp = Timestamp(1);

impl Cluster {
    /// `data` on a and b with a mount, a virtual IP and the service `db`, all running on a.
    pub(super) fn with_service() -> Self {
        let mut cluster = Self::with_copies(2);
        cluster.commit_edit(|edit| {
            plan_address(edit, "data", Some("192.0.2.1/24")).unwrap();
        });
        let id = cluster.edit(|edit, _| plan_mount(edit, "data", ("/srv/data", None), false)).unwrap().unwrap();
        cluster.commit_edit(|edit| record_contents(edit, "data", id, &VolumeContents::Signature("ext4".into())));
        cluster.configure("resource defaults resource-stickiness=1\nresource create db Dummy --with data-mount");
        cluster.carry_out_plan();
        cluster
    }

    /// Records every start, stop and change of role in the plan as done.
    pub(super) fn carry_out_plan(&mut self) {
        let plan = schedule(&effective::configuration(&self.state), &effective::status(&self.state, true), NOW);
        for action in plan.actions {
            let operation = match action.task {
                Task::Start => "start",
                Task::Stop => "stop",
                Task::Promote => "promote",
                Task::Demote => "demote",
                _ => continue,
            };
            self.edits += 1;
            let record = OperationRecord {
                call: 1000 + i64::try_from(self.edits).unwrap(),
                operation: operation.into(),
                interval: std::time::Duration::ZERO,
                is_answered: true,
                code: code::OK,
                expected: code::OK,
                at: None,
                told: None,
                peer: None,
            };
            let report = Report::Operation {
                incarnation: self.state.start_of(&action.node).unwrap(),
                node: action.node,
                service: action.service,
                joins: None,
                ticket: None,
                record,
                reason: String::new(),
                took: std::time::Duration::ZERO,
            };
            assert!(self.apply(&Entry::Report(report)));
        }
    }

    /// Plans and reviews a command as the manager does, and returns its entry.
    fn review_command(&mut self, line: &str) -> Result<(Entry, Verdict), Error> {
        let command = commands::ClusterCommand::parse(line.split(' '));
        let mut options = ReviewOptions::of_command(&command);
        options.keeps_primaries = true;
        let written = effective::written(&self.state);
        let mut change = match commands::read(&written, command.words()).unwrap() {
            ParsedCommand::Edit(change) => *change,
            ParsedCommand::Admin(AdminOperation::MoveAway { service, is_lasting, is_for_promoted }) => {
                let status = effective::status(&self.state, true);
                let ban = (service.as_str(), is_lasting, is_for_promoted);
                commands::service_control::ban_from_current_nodes(&written, &status, NOW, ban).unwrap()
            }
            other => panic!("{line}: {other:?}"),
        };
        self.edits += 1;
        let mut edit = Edit::new(&self.state, NOW, 0);
        plan_configuration(&mut edit, &mut change, options.consent, "root", line)?;
        let entry = edit.into_reviewed_entry(self.edits, "a").expect("the command changes something");
        review(&self.state, &entry, &options, NOW).map(|verdict| (entry, verdict))
    }

    pub(super) fn run_command(&mut self, line: &str) -> Result<Verdict, Error> {
        let (entry, verdict) = self.review_command(line)?;
        assert!(self.apply(&entry), "{line}");
        Ok(verdict)
    }

    fn broken_promises(&self) -> Vec<String> {
        of_promises(&self.state, NOW).into_iter().map(|finding| finding.fact).collect()
    }
}

#[test]
fn breach_is_refused_and_when_forced_stays_in_the_health_until_its_remedy() {
    for (line, refusal, fact) in [
        (
            "resource create again mount volume=data directory=/srv/b",
            "in use by the cluster resource data-mount",
            "two writers",
        ),
        ("resource create raw disk volume=data/0", "in use by the cluster resource data-mount", "two writers"),
        ("resource create twin vip address=192.0.2.1/24", "belongs to data already", "twin has the address"),
        (
            "constraint remove colocation-data-ip-data-clone-INFINITY",
            "no longer follow data",
            "no constraint keeps data-ip",
        ),
    ] {
        let mut cluster = Cluster::with_service();
        assert_eq!(cluster.broken_promises(), [""; 0]);
        assert_refused(cluster.run_command(line), refusal);
        let verdict = cluster.run_command(&format!("{line} --force")).unwrap();
        assert!(verdict.warnings.iter().any(|it| it.contains(fact)), "{line}: {verdict:?}");
        let findings = of_promises(&cluster.state, NOW);
        assert!(matches!(&findings[..], [only] if only.fact.contains(fact)), "{line}: {findings:?}");

        // A breach that exists blocks no other change.
        cluster.run_command("node attribute b zone=west").unwrap();
        let line = findings[0].advice.to_next().unwrap();
        let remedy = line.trim_end_matches(" --wait");
        cluster.run_command(remedy).unwrap();
        assert_eq!(cluster.broken_promises(), [""; 0], "{line}");
    }
}

#[test]
fn move_is_refused_unless_the_plan_carries_it_out() {
    let mut cluster = Cluster::with_service();
    for line in ["resource move db b", "resource move db", "resource move data b", "resource move db a"] {
        cluster.review_command(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
    for line in ["resource move db c", "resource move data c", "resource move data-ip c"] {
        assert_refused(cluster.review_command(line), "it would run on a");
        assert!(cluster.review_command(&format!("{line} --force")).is_ok());
    }
    let mut in_maintenance = cluster.clone();
    in_maintenance.configure("property set maintenance-mode=true");
    assert_refused(in_maintenance.review_command("resource move db b"), "cannot move db to b");
    cluster.lose("b");
    assert_refused(cluster.review_command("resource move db b"), "which is offline");
    assert_refused(cluster.review_command("resource move db"), "no other node can run it");
}

#[test]
fn every_command_that_takes_the_role_from_a_primary_names_its_volume_except_a_standby_and_a_stop() {
    for (line, is_displaced) in [
        ("resource move db b", true),
        ("resource move data b", true),
        ("resource ban data-mount a", true),
        ("constraint location data-clone avoids a", true),
        ("resource move db a", false),
        ("node attribute a zone=west", false),
        ("node standby a", false),
        ("resource disable db", false),
        ("resource disable data-clone", false),
    ] {
        let (_, verdict) = Cluster::with_service().review_command(line).unwrap();
        assert_eq!(verdict.displaced, Vec::from_iter(is_displaced.then_some("data")), "{line}");
    }
}

#[test]
fn only_a_service_that_is_no_storage_and_no_address_may_own_processes() {
    let state = Cluster::with_service().state;
    assert_eq!(["db", "data-mount", "data-ip"].map(|it| may_own_processes(&state, it)), [true, false, false]);
}

#[test]
fn move_is_refused_if_a_constraint_would_undo_it() {
    for constraint in ["constraint location db prefers a=50", "resource ban data-ip b"] {
        let mut cluster = Cluster::with_service();
        cluster.configure(constraint);
        assert_refused(cluster.review_command("resource move db b"), "would move to b, and then to a");
        let next = cluster.review_command("resource move db b").unwrap_err().next_line().unwrap();
        assert_eq!(next, "constraint location add cli-prefer-db db b INFINITY");
        cluster.review_command("resource move db b --force").unwrap();
        cluster.review_command("resource move db a").unwrap();
    }
    let mut cluster = Cluster::with_service();
    cluster.configure("constraint location db prefers a=50\nresource defaults resource-stickiness=1000");
    cluster.review_command("resource move db b").unwrap();
}

#[test]
fn service_that_runs_is_not_stopped_by_turning_autostart_off() {
    let mut cluster = Cluster::with_service();
    cluster.run_command("resource create later Dummy").unwrap();
    for id in ["db", "later"] {
        cluster.run_command(&format!("service update {id} autostart=false")).unwrap();
    }
    let plan = schedule(&effective::configuration(&cluster.state), &effective::status(&cluster.state, true), NOW);
    let nodes = |id: &str| plan.placements.iter().find(|it| it.service == id).unwrap().after.nodes.clone();
    assert_eq!((nodes("db"), nodes("later")), (vec!["a".to_owned()], vec![]));
}

#[test]
fn operation_that_restarts_a_copy_is_refused_while_services_are_locked() {
    let mut cluster = Cluster::with_service();
    cluster.add_snapshot("data", "s", &["a", "b"]);
    cluster.configure("resource delete db\nservice lock");
    assert_refused(cluster.edit(|edit, offers| plan_rollback(edit, "data", "s", offers)), "service unlock");
    cluster.edit(|edit, _| plan_delete(edit, "data", false)).unwrap();
}

#[test]
fn setting_that_has_no_effect_yet_is_stored_with_a_warning() {
    let mut cluster = Cluster::with_service();
    assert_eq!(cluster.run_command("resource disable data-mount db").unwrap().unreached_goal, None);
    cluster.carry_out_plan();
    let warning = cluster.run_command("resource enable db").unwrap().unreached_goal.unwrap();
    assert!(warning.contains("db: Stopped") && warning.contains("data-mount"), "{warning}");

    let options = ReviewOptions::of_command(&commands::ClusterCommand::parse(["resource", "start", "db"]));
    let repeated = crate::catalog::promises::review_unchanged(&cluster.state, &options, NOW);
    assert_eq!((repeated.unstarted_service.as_deref(), repeated.unreached_goal), (Some("db"), Some(warning)));
}

#[test]
fn dry_run_lists_what_would_stop_start_or_move() {
    let mut cluster = Cluster::with_service();
    let mut effects = |line: &str| {
        let (_, verdict) = cluster.review_command(&format!("{line} --dry-run")).unwrap();
        Vec::from_iter(verdict.effects.iter().map(ToString::to_string))
    };
    assert_eq!(effects("resource disable db"), ["db: Started on a -> Stopped"]);
    assert_eq!(effects("node attribute b zone=west"), [""; 0]);
    assert!(effects("node standby a").contains(&"db: Started on a -> Started on b".to_owned()));
}

#[test]
fn data_is_lost_with_its_last_node_that_is_not_absent() {
    let cluster = Cluster::with_copies(2);
    let lost = |node: &str, absent: &[&str]| {
        let absent = Vec::from_iter(absent.iter().map(|it| (*it).to_owned()));
        Vec::from_iter(lost_with(&cluster.state, node, &absent).into_iter().map(|it| it.volume))
    };
    assert_eq!(lost("a", &[]), [""; 0]);
    assert_eq!(lost("a", &["a", "c"]), [""; 0]);
    assert_eq!(lost("a", &["b"]), ["data"]);
    assert_eq!(lost("c", &["a", "b"]), [""; 0]);
}

#[test]
fn fencing_of_the_primary_would_move_its_services() {
    let cluster = Cluster::with_service();
    let fenced = Report::Fenced { node: "a".into(), daemon: None, at: NOW };
    let effects = Vec::from_iter(effects_of_reports(&cluster.state, vec![fenced], NOW).iter().map(ToString::to_string));
    assert!(effects.contains(&"db: Started on a -> Started on b".to_owned()), "{effects:?}");
}

#[test]
fn record_loses_and_regains_its_mount_and_address_with_their_resources() {
    let mut cluster = Cluster::with_service();
    let before = cluster.volume("data").clone();
    cluster.run_command("resource delete db data-mount data-ip").unwrap();
    assert_eq!((&cluster.volume("data").mount, &cluster.volume("data").vip), (&None, &None));
    cluster.run_command("resource create data-mount mount volume=data directory=/srv/data fstype=ext4").unwrap();
    cluster.run_command("resource create data-ip vip address=192.0.2.1/24 --with data").unwrap();
    assert_eq!(
        cluster.volume("data").mount.as_ref().map(|it| &it.directory),
        before.mount.as_ref().map(|it| &it.directory)
    );
    assert_eq!(cluster.volume("data").vip, before.vip);
    cluster.run_command("resource update data-ip address=192.0.2.2/24").unwrap();
    assert_eq!(cluster.volume("data").vip.as_deref(), Some("192.0.2.2/24"));
    assert_eq!(cluster.broken_promises(), [""; 0]);
}

#[test]
fn mount_point_above_or_below_another_volumes_is_refused() {
    let cluster = Cluster::with_service();
    for (directory, is_accepted) in [("/srv/data/logs", false), ("/srv/data2", true), ("/srv/dat", true)] {
        let request = NewVolume { mount: Some(directory.into()), ..request("new") };
        let mut trial = cluster.clone();
        match trial.plan(&request, Origin::Blank { size: 16 * MIB }) {
            Ok(_) => assert!(is_accepted, "{directory}"),
            Err(error) => assert!(!is_accepted && error.message.contains("data is mounted on /srv/data"), "{error}"),
        }
    }
}

#[test]
fn of_two_changes_that_were_reviewed_on_one_state_only_the_first_is_applied() {
    let leave = |cluster: &mut Cluster, node: &str| {
        let remove = |edit: &mut Edit<'_>, _: &NodeOffers| {
            edit.remove_member(node);
            Ok(())
        };
        cluster.propose(remove).map(|((), entry)| entry.unwrap())
    };
    let mut cluster = Cluster::with_service();
    let [first, second] = ["a", "b"].map(|node| leave(&mut cluster, node).unwrap());
    let (standby, _) = cluster.review_command("node standby a").unwrap();
    assert!(cluster.apply(&second) && cluster.state.leaving.contains("b"));
    assert!(!cluster.apply(&first) && !cluster.apply(&standby));
    assert_refused(leave(&mut cluster, "a"), "a has the last copy of data");

    // A machine that replaces a member arrives without a transaction.
    let mut cluster = Cluster::with_service();
    let first = leave(&mut cluster, "a").unwrap();
    cluster.admit("b");
    assert!(!cluster.apply(&first));
}

#[test]
fn snapshot_on_a_gone_node_does_not_let_its_last_other_node_leave() {
    let mut cluster = Cluster::with_copies(3);
    cluster.add_snapshot("data", "s", &["a", "b"]);
    assert!(check_departure(&cluster.state, "a", false).is_ok());
    cluster.lose("b");
    cluster.commit_edit(|edit| set_member_state(edit, "b", MemberState::Gone).unwrap());
    assert_refused(check_departure(&cluster.state, "a", false), "only a has the snapshots data@s");
}

#[test]
fn migratable_attachment_lets_the_primary_move_but_not_end() {
    use crate::catalog::forwarded_attachments::{Purpose, plan_attach};
    let mut cluster = Cluster::served_by_a(2);
    cluster.edit(|edit, _| plan_attach(edit, "data", ("c", None), Purpose::Writer)).unwrap();
    assert_refused(cluster.review_command("resource meta data-clone target-role=Unpromoted"), "attached on c");
    cluster.run_command("resource ban data-clone a --promoted").unwrap();
    assert_refused(cluster.review_command("resource ban data-clone b --promoted"), "attached on c");
}

#[test]
fn maintenance_does_not_hide_the_stop_of_an_attached_volume() {
    use crate::catalog::forwarded_attachments::{Purpose, plan_attach};
    for maintenance in ["property set maintenance-mode=true", "resource unmanage data-clone", "node maintenance a"] {
        let mut cluster = Cluster::served_by_a(2);
        cluster.edit(|edit, _| plan_attach(edit, "data", ("c", None), Purpose::Writer)).unwrap();
        cluster.run_command(maintenance).unwrap();
        assert_refused(cluster.review_command("resource disable data-clone"), "its device on c");
    }
}

#[test]
fn shared_address_is_not_stopped_by_a_constraint_or_with_its_primary() {
    let mut cluster = Cluster::with_service();
    cluster.share_address();
    for line in ["constraint location data-ip avoids a b", "resource meta data-clone promoted-max=0"] {
        assert_refused(cluster.review_command(line), "would stop the virtual IP of data");
    }
}

#[test]
fn constraint_that_makes_the_plan_start_a_service_without_its_mount_is_refused() {
    let mut cluster = Cluster::with_service();
    cluster.run_command("resource group add shop db").unwrap();
    assert_refused(cluster.review_command("resource clone shop"), "without data-mount");
}

#[test]
fn volume_cannot_ask_for_several_primaries() {
    let line = "resource meta data-clone promoted-max=2";
    assert_refused(Cluster::with_service().review_command(line), "can have only one Primary");
}

#[test]
fn first_member_of_a_group_keeps_its_mount_although_a_later_member_follows_it() {
    for unrelated in [
        "node attribute b zone=west",
        "constraint colocation set cache mail",
        "constraint colocation add db with cache",
    ] {
        let mut cluster = Cluster::with_service();
        cluster.configure("resource create web Dummy --with data-mount\nresource group add shop db web");
        cluster.configure(&format!("resource create cache Dummy\nresource create mail Dummy\n{unrelated}"));
        cluster.run_command("constraint remove colocation-db-data-mount-INFINITY").unwrap();
        let colocations = &cluster.state.configuration().unwrap().colocations;
        assert!(colocations.iter().any(|it| it.id == "needs-db-with-data-mount"), "{unrelated}");
    }
}

impl Cluster {
    fn report_problem(&mut self, node: &str, problem: StorageProblem) {
        let value = Some(StorageReport::new(StorageCondition::up(None, vec![problem]), 0, 0, Vec::new()).encode());
        let report = Report::Attribute { node: node.into(), name: storage::attribute("data"), value };
        assert!(self.apply(&Entry::Report(report)));
    }

    fn planned_actions(&self) -> Vec<Action> {
        schedule(&effective::configuration(&self.state), &effective::status(&self.state, true), NOW).actions
    }

    /// Adds the volume `log`, with a client that is connected by the virtual IP of `data`.
    fn share_address(&mut self) {
        self.plan(&request("log"), Origin::Blank { size: MIB }).unwrap();
        self.settle("log");
        let fingerprint = "of one".to_owned();
        let address = Some("192.0.2.1".into());
        let export =
            NewExport { client: "one".into(), fingerprint: Some(fingerprint.clone()), address, ..NewExport::default() };
        self.edit(|edit, _| export_volume(edit, "log", &export)).unwrap();
        let client = ([198, 51, 100, 1], 40_000).into();
        let record = ExportSession { id: 1, client, server: client, name: None, is_writer: true };
        let session = NewSession { fingerprint, serial: 0, record };
        self.commit_edit(|edit| _ = begin_session("log", edit.volume("log").unwrap(), &session, &[]));
    }
}

#[test]
fn constraint_on_one_instance_of_a_volume_is_refused() {
    let mut cluster = Cluster::with_service();
    for line in [
        "constraint location data avoids a",
        "constraint location rule data score=-INFINITY not_defined rack",
        "constraint colocation add data with db -INFINITY",
    ] {
        assert_refused(cluster.review_command(&format!("{line} --force")), "name data-clone in it instead");
    }
    cluster.run_command("constraint location data avoids b").unwrap();
}

#[test]
fn preferred_node_restarts_no_copy_of_an_attached_volume() {
    let mut cluster = Cluster::attached_on_a(3);
    cluster.configure("constraint location data-clone prefers c");
    let actions = cluster.planned_actions();
    assert!(!actions.iter().any(|it| it.task == Task::Stop), "{actions:?}");
}

#[test]
fn last_open_file_is_closed_neither_by_an_operation_nor_with_the_cluster() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.report_problem("a", StorageProblem::FileLost { reason: String::new() });
    cluster.lose("b");
    cluster.drop_copy("b");
    assert_refused(cluster.plan_add(&instead_of("b", "c")), "on a was removed");
    assert_refused(cluster.edit(|edit, _| set_cluster_stopped(edit, true)), "on a was removed");
    cluster.offers.get_mut("a").unwrap().can_change_peer = true;
    cluster.plan_add(&instead_of("b", "c")).unwrap();
}

#[test]
fn blank_disk_in_the_in_sync_set_does_not_let_the_last_copy_leave() {
    let mut cluster = Cluster::with_copies(2);
    assert!(check_departure(&cluster.state, "a", false).is_ok());
    cluster.report_problem("b", StorageProblem::NotUpToDate { volume: 0, disk: "Inconsistent".into() });
    assert_refused(check_departure(&cluster.state, "a", false), "last copy of data");
}

#[test]
fn disk_of_the_primary_is_replaced_only_if_another_node_may_be_promoted() {
    let mut cluster = Cluster::served_by_a(2);
    cluster.report_problem("b", StorageProblem::Suspended);
    let replace =
        |mut cluster: Cluster| cluster.edit(|edit, offers| plan_replace(edit, "data", "a", DEFAULT_POOL, offers));
    replace(cluster.clone()).unwrap();
    cluster.configure("resource ban data-clone b --promoted");
    assert_refused(replace(cluster), "no other node may become Primary");
}

#[test]
fn end_of_maintenance_does_not_stop_the_last_copy_of_a_device() {
    use crate::catalog::forwarded_attachments::{Purpose, plan_attach};
    let mut cluster = Cluster::served_by_a(2);
    cluster.edit(|edit, _| plan_attach(edit, "data", ("c", None), Purpose::Writer)).unwrap();
    cluster.configure("property set maintenance-mode=true\nnode standby a");
    cluster.lose("b");
    assert_refused(cluster.review_command("property unset maintenance-mode"), "would stop data on a");
}

#[test]
fn shared_address_is_not_stopped_while_its_client_uses_an_unmanaged_volume() {
    let mut cluster = Cluster::with_service();
    cluster.share_address();
    cluster.carry_out_plan();
    cluster.configure("resource unmanage log-clone");
    assert_refused(
        cluster.review_command("resource defaults target-role=Stopped"),
        "would stop the virtual IP of data",
    );
}

#[test]
fn mount_is_a_writer_while_the_contents_of_its_volume_are_checked() {
    let mut cluster = Cluster::with_copies(2);
    cluster.edit(|edit, _| plan_mount(edit, "data", ("/srv/data", None), false)).unwrap();
    let error = cluster.review_command("resource create raw disk volume=data/0").unwrap_err();
    assert_eq!(error.next_line().as_deref(), Some("volume set data --no-mount"), "{error}");
}
