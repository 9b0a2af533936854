//! Tests of how advice is printed and sent.

use super::*;

#[test]
fn place_condition_and_notes_follow_the_commands() {
    let restart = Advice::verb(ReplicaVerb::Down, "r").then(Step::verb(ReplicaVerb::Up, "r"));
    assert_eq!(restart.to_string(), "shimai down r && shimai up r");
    let noted = restart.on("b").condition("after x").note("one").note("two");
    assert_eq!(noted.to_string(), "shimai down r && shimai up r    (on b, after x; one; two)");
    assert_eq!(noted.commands(), "shimai down r && shimai up r");
    let forced = Advice::force_primary("r").at("on the Primary");
    assert_eq!(forced.to_next().unwrap(), "primary --force r    (on the Primary)");
    assert_eq!(Advice::from("").to_string(), "");
    assert_eq!(Advice::from("systemctl start shimaid").to_next(), None);
}

#[test]
fn each_kind_of_step_quotes_its_words() {
    let detach = Step::Verb { verb: ReplicaVerb::Detach, resource: "a b".into(), volume: Some(0), is_forced: true };
    let unexport = StorageAction::Unexport { volume: "v".into(), client: "$c".into() };
    for (step, line) in [
        (detach, "shimai detach 'a b/0' --force"),
        (unexport.into(), "shimai volume unexport v --client '$c'"),
        (Step::cluster(&["resource", "update", "m", "directory=/a;b"]), "shimai resource update m directory='/a;b'"),
        (Step::command(&["restore", "v", "/a b"]), "shimai restore v '/a b'"),
    ] {
        assert_eq!(step.to_string(), line);
    }
}

#[test]
fn storage_action_prints_its_command_and_names_its_subject() {
    use StorageAction as A;
    let v = || "v".to_owned();
    let a = || "a".to_owned();
    for (action, line) in [
        (A::Attach { volume: v() }, "volume attach v"),
        (A::Detach { volume: v(), snapshot: None, from: None }, "volume detach v"),
        (A::Detach { volume: v(), snapshot: None, from: Some(a()) }, "volume detach v --from a"),
        (A::Detach { volume: v(), snapshot: Some(a()), from: Some(a()) }, "volume detach v --snapshot a --from a"),
        (A::Move { volume: v(), node: a() }, "volume move v a"),
        (A::MoveSite { volume: v(), node: a() }, "volume move-site v a"),
        (A::AddCopy { volume: v(), node: a(), is_asynchronous: false }, "volume add-copy v a"),
        (A::AddCopy { volume: v(), node: a(), is_asynchronous: true }, "volume add-copy v a --async"),
        (A::ReplaceCopy { volume: v(), old: a(), node: "b".into() }, "volume replace-copy v a b"),
        (A::RemoveCopy { volume: v(), node: a() }, "volume remove-copy v a"),
        (A::ReplaceDisk { volume: v(), node: a() }, "volume replace-disk v a"),
        (A::Unexport { volume: v(), client: a() }, "volume unexport v --client a"),
        (A::RemoveMount { volume: v() }, "volume set v --no-mount"),
        (A::RemoveAddress { volume: v() }, "volume set v --no-vip"),
        (A::RemoveMountAndAddress { volume: v() }, "volume set v --no-mount --no-vip"),
        (A::Delete { volume: v() }, "volume delete v"),
        (A::DeleteSnapshot { volume: v(), snapshot: a() }, "snapshot delete v a"),
        (A::Rollback { volume: v(), snapshot: a() }, "snapshot rollback v a"),
        (A::Evacuate { node: v() }, "node evacuate v"),
        (A::SetStoring { node: v() }, "node state v storing"),
        (A::SetLeaving { node: v() }, "node state v leaving"),
    ] {
        assert_eq!(action.subject(), "v");
        assert_eq!(Advice::from(action).to_next().unwrap(), line);
    }
}

#[test]
fn only_advice_with_a_typed_step_is_sent_as_a_value() {
    assert_eq!(Advice::command(&["why", "v"]).on("b").to_sent(), None);
    let standby = Advice::cluster(&["node", "standby", "a"]);
    assert_eq!(standby.to_sent(), Some(standby));
}
