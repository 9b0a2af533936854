//! Storage commands as programs use them: repeated, concurrent, without waiting, and on any member.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::process::Command;

use serde_json::Value;
use shimai::api::view::{OperationState, StorageView};
use shimai::api::{Client, Reply, Request, Selection, Watch, build};

use crate::harness::network::address;
use crate::harness::node::SHIMAI;
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{VolumeLab, items};

/// Runs a command with `--json`, and checks that its exit code agrees with its output.
fn json(lab: &VolumeLab, side: usize, line: &str) -> Value {
    let result = lab.node(side).shimai(&line.split(' ').chain(["--json"]).collect::<Vec<_>>());
    let reply: Value = serde_json::from_str(&result.out).unwrap_or_else(|_| panic!("{line}: {result:?}"));
    assert_eq!(result.exit.map(i64::from), reply["error"]["exit-code"].as_i64().or(Some(0)), "{line}: {result:?}");
    reply
}

/// Runs each command on the next node. The expected result is `changed`, `unchanged` or the kind of an error.
fn check(lab: &VolumeLab, cases: &[(&str, &str)]) {
    for (index, (line, expected)) in cases.iter().enumerate() {
        let reply = json(lab, index % lab.nodes.len(), line);
        let result = reply["changed"].as_bool().map(|changed| if changed { "changed" } else { "unchanged" });
        assert_eq!(result.or(reply["error"]["kind"].as_str()), Some(*expected), "{line}: {reply}");
    }
}

fn id_of(object: &Value) -> String {
    object["id"].as_str().unwrap_or_else(|| panic!("there is no id in {object}")).to_owned()
}

fn call(lab: &VolumeLab, side: usize, request: Request) -> Reply {
    let client = Client::connect(&lab.node(side).run_dir().join("control.sock")).unwrap();
    client.with_timeout(Some(WAIT_TIMEOUT)).call(request, &mut drop).unwrap()
}

fn watch(lab: &VolumeLab, side: usize, after: Option<u64>) -> StorageView {
    match call(lab, side, Request::Watch(build!(Watch { after, wait_seconds: Some(300) }))) {
        Reply::Storage(view) => view,
        other => panic!("{other:?}"),
    }
}

#[test]
fn script_of_the_guide_builds_a_cluster_and_changes_nothing_the_second_time() {
    let lab = VolumeLab::unjoined(3, None);
    let page = include_str!("../../docs/guide/automation.md");
    let block = page.split("```").find_map(|block| block.strip_prefix("sh\n")).unwrap();
    let mut script = block.replace("0G", "0M").replace("/srv", lab.scratch().to_str().unwrap());
    for (side, node) in lab.nodes.iter().enumerate() {
        script = script.replace(&format!("192.0.2.{}", side + 1), &address(side));
        symlink(node.run_dir(), lab.scratch().join(format!("{}.run", node.name))).unwrap();
    }
    std::fs::create_dir(lab.scratch().join("backups")).unwrap();
    let mocks = r#"ssh() { "$PROGRAM" --run-dir "$1.run" "${@:3}"; }; shimai() { ssh alpha shimai "$@"; }"#;
    let run = || -> Vec<bool> {
        let mut bash = Command::new("bash");
        let output = bash
            .args(["-xc", &format!("{mocks}\n{script}")])
            .env("PROGRAM", SHIMAI)
            .current_dir(lab.scratch())
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let replies = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>();
        replies.map(|reply| reply.unwrap()["changed"].as_bool().unwrap()).collect()
    };
    let record = || {
        lab.wait_until_idle();
        let operations = BTreeSet::from_iter(items(&json(&lab, 0, "operation list")).map(id_of));
        let StorageView { pools, volumes, .. } = watch(&lab, 0, None);
        (operations, pools, volumes, lab.ok(0, "config history"))
    };
    assert_eq!(run(), [true; 12]);
    let before = record();
    assert_eq!(run(), [false; 10]);
    assert_eq!(record(), before);
}

#[test]
fn repeated_requests_change_once_and_errors_have_kinds() {
    let lab = &VolumeLab::new();
    let create = "volume create data --size 4M --label app=db --key pvc-1";
    let directories = [0, 1, 2].map(|side| lab.node(side).run_dir());
    let replies = std::thread::scope(|scope| {
        let run = |directory| {
            move || {
                Command::new(SHIMAI)
                    .arg("--run-dir")
                    .arg(directory)
                    .args(create.split(' '))
                    .arg("--json")
                    .output()
                    .unwrap()
            }
        };
        directories
            .map(|it| scope.spawn(run(it)))
            .map(|it| serde_json::from_slice::<Value>(&it.join().unwrap().stdout).unwrap())
    });
    assert_eq!(replies.iter().filter(|it| it["changed"] == true).count(), 1, "{replies:?}");
    let first = id_of(&replies[0]["volume"]);
    for reply in &replies {
        assert!(reply["volume"]["id"] == first && reply["operation"]["state"] == "succeeded", "{reply}");
    }
    lab.wait_until_idle();
    lab.fill("data", 1);
    let rollback = "snapshot rollback data old --yes --key back";
    check(
        lab,
        &[
            ("volume create data --size 4M", "exists"),
            ("volume create data --size 8M --key pvc-1", "conflict"),
            ("volume create big --size 900T", "no-space"),
            ("volume create bad --size 4", "invalid"),
            ("volume create bad --size 4M --label a,b=c", "invalid"),
            ("volume create bad --size 4M --pool none --if-not-exists", "not-found"),
            ("volume show bad", "not-found"),
            ("volume delete data", "invalid"),
            ("volume delete bad --yes --if-exists", "unchanged"),
            ("operation wait 0000000000000001", "not-found"),
            ("snapshot delete data old --if-exists --key early", "unchanged"),
            ("snapshot create data old --key snap", "changed"),
            ("snapshot create data old --key snap", "unchanged"),
            ("snapshot delete data old --if-exists --key early", "unchanged"),
            ("snapshot rollback data old --yes --snapshot-id 0000000000000001", "not-found"),
            (rollback, "changed"),
        ],
    );
    lab.fill("data", 2);
    let client = lab.open(lab.primary("data"), "data");
    check(lab, &[(rollback, "unchanged"), ("volume delete data --yes --key gone", "in-use")]);
    drop(client);
    assert_eq!(lab.size_and_fill("data"), (4 << 20, 2));
    let reply = json(lab, 0, "volume create data --size 8M --if-not-exists");
    assert_eq!(reply["warnings"][0]["settings"], serde_json::json!(["size"]), "{reply}");
    for (label, count) in [("app=db", 1), ("app=web", 0)] {
        assert_eq!(items(&json(lab, 0, &format!("volume list --label {label}"))).count(), count);
    }
    check(
        lab,
        &[
            ("volume delete data --yes --key gone", "changed"),
            (create, "changed"),
            ("volume delete data --yes --key gone", "unchanged"),
            (&format!("volume delete data --yes --volume-id {first}"), "not-found"),
            (&format!("volume delete data --yes --volume-id {first} --if-exists"), "unchanged"),
        ],
    );
    assert_ne!(id_of(&json(lab, 0, "volume show data")), first);
}

#[test]
fn evacuation_outlives_its_client_and_its_daemon_and_a_watch_follows_it() {
    let mut lab = VolumeLab::with_nodes(4);
    for name in ["one", "two"] {
        let reply = json(&lab, 0, &format!("volume create {name} --size 4M --nodes alpha,bravo --no-wait"));
        let line = format!("operation wait {}", id_of(&reply["operation"]));
        assert_eq!(json(&lab, 0, &line)["state"], "succeeded");
        lab.fill(name, 7);
    }
    lab.ok(0, "node standby delta");
    lab.kill(3);
    lab.start(3, Some("command:planned"));
    lab.wait_for_output(3, "volume set one --label a=b", "saved the labels");
    lab.wait_until_idle();
    let mut view = watch(&lab, 1, None);
    assert_eq!(json(&lab, 3, "node evacuate alpha")["error"]["kind"], "outcome-unknown");
    lab.kill(3);
    while view.volumes.iter().flat_map(|volume| &volume.copies).any(|copy| copy.node == "alpha") {
        view = watch(&lab, 2, Some(view.version));
    }
    until("the evacuation succeeds", WAIT_TIMEOUT, || match call(&lab, 1, Request::Operations(Selection::default())) {
        Reply::Operations(list) if list.items.iter().all(|it| it.state == OperationState::Succeeded) => {
            assert_eq!(list.items.last().map(|it| (&*it.command, &*it.caller)), Some(("node evacuate", "root@delta")));
            Ok(())
        }
        other => Err(format!("{other:?}")),
    });
    assert_eq!(["one", "two"].map(|name| lab.size_and_fill(name)), [(4 << 20, 7); 2]);
    check(&lab, &[("node evacuate alpha", "unchanged")]);
}

#[test]
fn evacuation_waits_while_the_only_node_that_can_take_a_copy_is_down() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create one --size 4M --nodes alpha,bravo --multi-copy");
    lab.kill(2);
    lab.start(2, Some("build-disk:before"));
    lab.wait_for_output(2, "volume set one --label a=b", "saved the labels");
    lab.wait_until_idle();
    let id = id_of(&json(&lab, 0, "node evacuate alpha --no-wait")["operation"]);
    lab.wait_for_output(0, &format!("operation show {id}"), "no other node can take");
    lab.kill(2);
    lab.start(2, None);
    assert_eq!(json(&lab, 0, &format!("operation wait {id}"))["state"], "succeeded");
}

#[test]
fn copies_follow_the_states_of_the_nodes_through_a_restart_of_every_daemon() {
    let mut lab = VolumeLab::with_nodes(4);
    let states =
        |lab: &VolumeLab| Value::from_iter(items(&json(lab, 1, "node list")["nodes"]).map(|it| it["storage"].clone()));
    check(
        &lab,
        &[
            ("node state charlie attach-only", "changed"),
            ("node state delta attach-only", "changed"),
            ("node state delta attach-only", "unchanged"),
            ("node state delta away", "invalid"),
            ("node state delta gone", "refused"),
            ("node state echo leaving", "not-found"),
            ("volume create data --size 2M --copies 3", "refused"),
            ("volume create data --size 2M --multi-copy", "changed"),
            ("node state bravo restarting", "changed"),
        ],
    );
    lab.fill("data", 7);
    assert!(lab.refused(2, "node state alpha leaving").contains("charlie only attaches volumes"));
    assert_eq!(states(&lab), serde_json::json!(["leaving", "restarting", "attach-only", "attach-only"]));
    (0..4).for_each(|side| lab.kill(side));
    (0..4).for_each(|side| lab.start(side, None));
    lab.wait_for_members();
    lab.wait_until_idle();
    lab.ok(1, "node state charlie storing");
    lab.wait_for_copies("bravo charlie");

    lab.ok(1, "node state delta storing");
    lab.kill(2);
    lab.wait_for_members();
    assert!(lab.ok(0, "node state charlie gone").contains("from charlie to delta"));
    assert_eq!(states(&lab), serde_json::json!(["leaving", "storing", "gone", "storing"]));
    assert_eq!(lab.size_and_fill("data"), (2 << 20, 7));
    lab.assert_copies_equal("data");
}

#[test]
fn cancelled_evacuation_moves_no_further_volume() {
    let lab = &VolumeLab::new();
    for name in ["one", "two"] {
        lab.ok(0, &format!("volume create {name} --size 4M --nodes alpha,bravo --multi-copy"));
    }
    lab.fill("one", 7);
    lab.ok(0, "volume set one c-plan-ahead=0 resync-rate=4k");
    let id = id_of(&json(lab, 0, "volume add-copy one charlie --no-wait")["operation"]);
    lab.wait_for_output(1, &format!("operation show {id}"), "filling the copy of one on charlie");
    check(lab, &[(&format!("operation cancel {id}"), "changed"), (&format!("operation wait {id}"), "failed")]);
    lab.wait_until_idle();
    let id = id_of(&json(lab, 0, "node evacuate alpha --no-wait")["operation"]);
    lab.wait_for_output(0, "volume show one", "replaced-by:charlie");
    assert_eq!(id_of(&json(lab, 1, "node evacuate alpha --no-wait")["operation"]), id);
    let cancel = format!("operation cancel {id}");
    let wait = format!("operation wait {id}");
    check(lab, &[(&cancel, "changed"), (&cancel, "unchanged"), (&wait, "failed")]);
    lab.ok(0, "volume set one resync-rate=100M");
    lab.wait_until_idle();
    check(lab, &[("volume remove-copy one alpha", "not-found"), ("volume add-copy two charlie", "changed")]);
}
