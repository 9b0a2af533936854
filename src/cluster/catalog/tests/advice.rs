//! The review of advice.

use super::*;
use crate::catalog::advice::{AdviceGate, for_managed_resource};
use shimai_model::advice::{Advice, ReplicaVerb, Step, StorageAction};

fn start(_: &str, node: &str) -> Option<Advice> {
    (node != "running").then(|| Advice::cluster(&["node", "unstandby", node]))
}

fn command(line: &str) -> Advice {
    Advice::cluster(&Vec::from_iter(line.split(' ')))
}

fn move_to(node: &str) -> Advice {
    StorageAction::Move { volume: "data".into(), node: node.into() }.into()
}

fn remove_mount() -> StorageAction {
    StorageAction::RemoveMount { volume: "data".into() }
}

impl Cluster {
    fn gate(&self) -> AdviceGate<'_> {
        AdviceGate::new(&self.state, Timestamp(1), "a", true, &start)
    }

    fn reviewed(&self, advice: &Advice) -> Advice {
        let mut advice = advice.clone();
        self.gate().review(&mut advice);
        advice
    }

    fn reviewed_refusal(&self, mut error: Error) -> Error {
        self.gate().review_refusal(error.advice.as_deref_mut().unwrap());
        error
    }
}

#[test]
fn advice_that_is_accepted_or_cannot_be_judged_stays() {
    let cluster = Cluster::with_service();
    for advice in [
        command("node standby a"),
        command("resource disable data-mount --wait"),
        command("resource delete db").then(remove_mount()),
        StorageAction::AddCopy { volume: "data".into(), node: "c".into(), is_asynchronous: false }.into(),
        move_to("b"),
        move_to("NODE"),
        Advice::from(remove_mount()).condition("after deleting db"),
        Advice::force_primary("data").at("on the node whose data to keep"),
        Advice::verb(ReplicaVerb::Secondary, "data").on("kernel-peer"),
        Advice::verb(ReplicaVerb::Secondary, "unmanaged"),
        Advice::command(&["why", "data"]),
        Advice::from("systemctl start shimaid").on("b"),
        // As from a stored record. The cluster would refuse the typed step.
        Advice::from("shimai volume move data c"),
        Advice::default(),
    ] {
        assert_eq!(cluster.reviewed(&advice), advice);
    }
}

#[test]
fn refused_advice_is_replaced_by_that_of_its_refusal_unless_that_discards_something() {
    let cluster = Cluster::with_service();
    for (advice, expected) in [
        (
            Advice::verb(ReplicaVerb::Secondary, "data").on("b"),
            "shimai resource move data NODE --promoted    (data is managed by the cluster",
        ),
        (Advice::verb(ReplicaVerb::Down, "data"), "shimai node standby a    (data is managed by the cluster"),
        (Advice::verb(ReplicaVerb::Up, "data").on("b").note("nothing here"), "shimai node unstandby b"),
        (move_to("c"), "shimai volume add-copy data c    (cannot move data to c, which has no copy of it)"),
        (command("resource move db c"), "shimai why db    (cannot move db to c"),
        (command("cluster leave a"), "shimai node standby a    (data, data-ip, data-mount, db is running on a)"),
        (remove_mount().into(), "shimai volume show data    (cannot remove data-mount: the cluster resource db"),
        (command("resource group add all db --after data-mount"), "shimai why db    ("),
    ] {
        let found = cluster.reviewed(&advice);
        assert!(found.to_string().starts_with(expected), "{advice}: {found}");
        assert_eq!(cluster.reviewed(&found), found, "the replacement of `{advice}` is accepted");
    }
}

#[test]
fn command_that_would_wait_in_vain_is_not_advised() {
    let mut cluster = Cluster::with_service();
    cluster.configure("property set maintenance-mode=true");
    let found = cluster.reviewed(&command("resource disable db --wait")).to_string();
    assert!(found.starts_with("shimai why db    (the change has no effect"), "{found}");
    assert_eq!(cluster.reviewed(&command("resource disable db")), command("resource disable db"));
}

#[test]
fn refused_advice_of_a_refusal_is_replaced_and_its_message_stays() {
    let mut cluster = Cluster::with_service();
    let error = cluster.run_command("resource delete data").unwrap_err();
    assert_eq!(error.next_line().unwrap(), "resource delete data-mount");
    let error = cluster.reviewed_refusal(error);
    assert_eq!(error.message, "cannot remove the volume data: it is in use by data-mount");
    let next = error.next_line().unwrap();
    assert!(
        next.starts_with("constraint ref data-mount    (cannot remove data-mount while db depends on it"),
        "{next}"
    );
}

#[test]
fn refusal_advises_why_in_place_of_another_program() {
    let cluster = Cluster::with_service();
    let start = |_: &str, _: &str| Some(Advice::from("systemctl start shimaid"));
    let mut advice = Advice::verb(ReplicaVerb::Up, "data");
    AdviceGate::new(&cluster.state, Timestamp(1), "a", true, &start).review_refusal(&mut advice);
    assert_eq!(advice.to_string(), "shimai why data");
}

#[test]
fn new_mount_point_address_and_group_order_are_advised_by_commands_that_work() {
    let mut cluster = Cluster::with_service();
    let of_mount = cluster.edit(|edit, _| plan_mount(edit, "data", ("/srv/new", None), false)).unwrap_err();
    let of_address = cluster.edit(|edit, _| plan_address(edit, "data", Some("192.0.2.2/24"))).unwrap_err();
    let of_group = cluster.run_command("resource group add all db data-mount").unwrap_err();
    for (error, advice) in [
        (of_mount, "resource disable db --wait && shimai resource update data-mount directory=/srv/new"),
        (of_address, "resource update data-ip address=192.0.2.2/24"),
        (of_group, "resource group add all data-mount db"),
    ] {
        assert!(error.next_line().unwrap().contains(advice), "{error:?}");
        assert_eq!(cluster.reviewed_refusal(error.clone()), error);
    }
}

#[test]
fn gate_reviews_a_limited_number_of_different_lines() {
    let cluster = Cluster::with_service();
    let mut gate = cluster.gate();
    let mut reviewed = |number: usize| {
        let mut advice = command(&format!("resource meta db priority={number}"));
        gate.review(&mut advice);
        advice.to_string()
    };
    assert!((0..8).all(|number| reviewed(number).starts_with("shimai resource meta")));
    assert_eq!(reviewed(8), "shimai why db");
    assert_eq!(reviewed(0), "shimai resource meta db priority=0");
}

#[test]
fn up_and_down_are_replaced_and_other_notes_stay() {
    let up = || Advice::verb(ReplicaVerb::Up, "r");
    let restart = Advice::verb(ReplicaVerb::Down, "r").then(Step::verb(ReplicaVerb::Up, "r"));
    for (mut advice, after) in [
        (up(), "shimai node unstandby a"),
        (up().on("b").note("nothing here"), "shimai node unstandby b"),
        (up().on("b").note("nothing here").note("else: x"), "shimai node unstandby b    (else: x)"),
        (up().on("running").note("nothing here"), "shimai up r    (on running; nothing here)"),
        (restart.condition("after x"), "shimai resource restart r a    (after x)"),
        (Advice::command(&["attach", "r/0"]).on("b"), "shimai attach r/0    (on b)"),
    ] {
        for_managed_resource(&mut advice, "a", &start);
        assert_eq!(advice.to_string(), after);
    }
}
