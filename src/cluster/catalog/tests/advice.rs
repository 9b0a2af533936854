//! The review of advice.

use super::*;
use crate::catalog::advice::{AdviceGate, for_managed_resource};

fn start(_: &str, node: &str) -> Option<String> {
    (node != "running").then(|| format!("shimai node unstandby {node}"))
}

impl Cluster {
    fn gate(&self) -> AdviceGate<'_> {
        AdviceGate::new(&self.state, Timestamp(1), "a", true, &start)
    }

    fn reviewed(&self, line: &str) -> String {
        let mut line = line.to_owned();
        self.gate().review_line(&mut line);
        line
    }

    fn reviewed_refusal(&self, mut error: Error) -> (String, Option<String>) {
        self.gate().review_refusal(&mut error.message, &mut error.advice);
        (error.message, error.advice)
    }
}

#[test]
fn advice_that_is_accepted_or_cannot_be_judged_stays() {
    let cluster = Cluster::with_service();
    for line in [
        "shimai node standby a",
        "shimai resource disable data-mount --wait",
        "shimai resource delete db && shimai volume set data --no-mount",
        "shimai volume add-copy data c",
        "shimai volume move data b",
        "shimai volume move data NODE",
        "shimai volume set data --no-mount    (after deleting db)",
        "shimai primary --force data    (on the node whose data to keep)",
        "shimai secondary data    (on kernel-peer)",
        "shimai secondary unmanaged",
        "shimai resource create --help",
        "shimai why data",
        "systemctl start shimaid    (on b)",
        "",
    ] {
        assert_eq!(cluster.reviewed(line), line);
    }
}

#[test]
fn refused_advice_is_replaced_by_that_of_its_refusal_unless_that_discards_something() {
    let cluster = Cluster::with_service();
    for (line, expected) in [
        (
            "shimai secondary data    (on b)",
            "shimai resource move data NODE --promoted    (data is managed by the cluster",
        ),
        ("shimai down data", "shimai node standby a    (data is managed by the cluster"),
        ("shimai up data    (on b; nothing here)", "shimai node unstandby b"),
        (
            "shimai volume move data c",
            "shimai volume add-copy data c    (cannot move data to c, which has no copy of it)",
        ),
        ("shimai resource move db c", "shimai why db    (cannot move db to c"),
        ("shimai cluster leave a", "shimai node standby a    (data, data-ip, data-mount, db is running on a)"),
        (
            "shimai volume set data --no-mount",
            "shimai volume show data    (cannot remove data-mount: the cluster resource db",
        ),
        ("shimai resource group add all db --after data-mount", "shimai why db    ("),
    ] {
        let found = cluster.reviewed(line);
        assert!(found.starts_with(expected), "{line}: {found}");
        assert_eq!(cluster.reviewed(&found), found, "the replacement of `{line}` is accepted");
    }
}

#[test]
fn command_that_would_wait_in_vain_is_not_advised() {
    let mut cluster = Cluster::with_service();
    cluster.configure("property set maintenance-mode=true");
    assert!(
        cluster.reviewed("shimai resource disable db --wait").starts_with("shimai why db    (the change has no effect")
    );
    assert_eq!(cluster.reviewed("shimai resource disable db"), "shimai resource disable db");
}

#[test]
fn refused_command_leaves_the_sentence_of_a_refusal() {
    let mut cluster = Cluster::with_service();
    let error = cluster.run_command("resource delete data").unwrap_err();
    assert!(error.message.contains("`shimai resource delete data-mount`"), "{error}");
    let (message, next) = cluster.reviewed_refusal(error);
    assert_eq!(message, "cannot remove the volume data: it is in use by data-mount");
    assert!(next.unwrap().starts_with("constraint ref data-mount    (cannot remove data-mount while db depends on it"));

    for (before, after) in [
        ("no (next: shimai volume move data b)", "no (next: shimai volume move data b)"),
        ("no (next: shimai up data)", "no (next: shimai node unstandby a)"),
        (
            "2 failed\nnext: shimai up data\nnext: shimai up x",
            "2 failed\nnext: shimai node unstandby a\nnext: shimai up x",
        ),
    ] {
        assert_eq!(cluster.reviewed_refusal(Error::new(before)), (after.to_owned(), None));
    }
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
        assert!(error.advice.as_ref().unwrap_or(&error.message).contains(advice), "{error:?}");
        assert_eq!(cluster.reviewed_refusal(error.clone()), (error.message, error.advice));
    }
}

#[test]
fn gate_reviews_a_limited_number_of_different_lines() {
    let cluster = Cluster::with_service();
    let mut gate = cluster.gate();
    let mut reviewed = |number: usize| {
        let mut line = format!("shimai resource meta db priority={number}");
        gate.review_line(&mut line);
        line
    };
    assert!((0..8).all(|number| reviewed(number).starts_with("shimai resource meta")));
    assert_eq!(reviewed(8), "shimai why db");
    assert_eq!(reviewed(0), "shimai resource meta db priority=0");
}

#[test]
fn up_and_down_are_replaced_and_other_notes_stay() {
    for (before, after) in [
        ("shimai up r", "shimai node unstandby a"),
        ("shimai up r    (on b; nothing here)", "shimai node unstandby b"),
        ("shimai up r    (on b; nothing here; else: x)", "shimai node unstandby b    (else: x)"),
        ("shimai up r    (on running; nothing here)", "shimai up r    (on running; nothing here)"),
        ("shimai down r && shimai up r    (after x)", "shimai resource restart r a    (after x)"),
        ("shimai attach r/0    (on b)", "shimai attach r/0    (on b)"),
    ] {
        let mut line = before.to_owned();
        for_managed_resource(&mut line, "a", &start);
        assert_eq!(line, after);
    }
}
