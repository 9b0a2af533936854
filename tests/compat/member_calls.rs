//! A daemon understands the calls that a member of release 0.5.0 sends, and replies with the keys that they read.
//!
//! The test takes the place of the arbiter and sends the bytes itself, so it depends on no type of a call.
//! `upgrade_volumes` covers the other direction, with the release's programs.

use serde_json::{Value, json};
use shimai::manager::consensus::{CallError, Consensus, RaftTiming, Settings};

use crate::cluster_store::start_cluster;
use crate::json_output::check;
use crate::samples::first_loss;
use crate::wait::{SHORT, until};

/// The body of each call, and values that its reply must have. `data` is in a `.res` file, and `new` in the catalog.
fn calls() -> Vec<(&'static str, Value)> {
    vec![
        ("nbd-ports", json!({})),
        (r#"nbd-ports{"data":{"offset":3,"served":true}}"#, json!({"data": {"offset": 3, "served": true}})),
        ("definition data", json!({"Here": {"peers": ["bravo"], "volumes": [0]}})),
        (r#"volume-status "new""#, json!({"problem": null})),
        (r#"volume-users "new""#, json!({"processes": [], "has_device": false, "has_client": false})),
        (r#"volume-adopt "data""#, json!({})),
        (r#"volume-adopt "missing""#, Value::Null),
        (
            r#"volume-host {"name":"data","fs":null,"directory":null,"vip":null,"port":null,"ip":null}"#,
            json!({"objection": null, "is_in_files": true}),
        ),
        (
            r#"volume-host {"name":"other","fs":null,"directory":"/","vip":null,"port":null,"ip":null}"#,
            json!({"objection": {}, "is_in_files": false}),
        ),
        (r#"copy-status "new""#, Value::Null),
        (r#"pool-usage "default""#, json!({})),
        (r#"pool-setup {"pool":"p","kind":{"directory":{"path":"@DIR@/p"}},"action":"Check"}"#, json!("NotSetUp")),
        (r#"pool-setup {"pool":"p","kind":{"directory":{"path":"@DIR@/p"}},"action":"SetUp"}"#, json!("NotSetUp")),
        (r#"pool-setup {"pool":"p","kind":{"directory":{"path":"@DIR@/p"}},"action":"Release"}"#, json!("Ready")),
        (r#"snapshot {"progress":{"disk":7}}"#, Value::Null),
        (r#"snapshot {"export":{"volume":"new","version":1}}"#, json!({})),
    ]
}

/// Calls with `typed` before the topic, which get an error in JSON.
fn calls_of_level_3() -> Vec<(&'static str, Value)> {
    vec![
        ("typed member-warnings true", json!({})),
        (r#"typed volume-activity "new""#, json!({"node": "alpha"})),
        (r#"typed export-state ["new",1]"#, json!({"is_applied": true, "writers": 0})),
        (r#"typed volume-users "new""#, json!({"has_client": false})),
        (
            r#"typed snapshot {"arrive":{"id":7,"stage":"prepared","party":"new","parties":["new"],"limit":{"secs":5,"nanos":0}}}"#,
            Value::Null,
        ),
    ]
}

/// Calls about a disk or a job that does not exist.
const REFUSED_AT_LEVEL_3: [&str; 3] = [
    r#"snapshot {"read":{"volume":"new","disk":7,"offset":0}}"#,
    r#"snapshot {"checksums":{"volume":"new","disk":7,"blocks":{"start":0,"end":1}}}"#,
    r#"on-primary {"Next":{"id":7}}"#,
];

/// Calls about many volumes, reads of copies, and backups.
fn calls_of_level_4() -> Vec<(&'static str, Value)> {
    vec![
        (r#"typed volume-statuses ["new"]"#, json!({"new": {"problem": null}})),
        (r#"typed volume-read {"volume":"new","discarded":7}"#, json!(false)),
        (r#"typed backup-trial {"resource":"new","directory":"@DIR@/alpha","keep":2,"has_checks":true}"#, json!({})),
        (
            r#"typed backup-transfer {"subject":{"target":"vault","backup":{"volume":"new","snapshot":"first"},"volume":"new","id":7,"is_restore":false},"start_after":null}"#,
            Value::Null,
        ),
    ]
}

/// Questions about a disk or an attachment that does not exist. Some have a reply, and some are refused.
const UNDERSTOOD_AT_LEVEL_4: [&str; 7] = [
    r#"snapshot {"checkpoint":{"volume":"new","disk":7}}"#,
    r#"snapshot {"flush-device":{"volume":"new","id":7}}"#,
    r#"snapshot {"check-part":{"check":{"volume":"new","snapshot":"first","part":7,"spares":[["bravo",8]]},"first":0}}"#,
    r#"snapshot {"read-spare":{"disk":7,"block":0}}"#,
    r#"snapshot {"is-unreadable":{"volume":"new","disk":7,"offset":0}}"#,
    r#"snapshot {"verify":{"volume":"new","disk":7,"block":0}}"#,
    r#"snapshot {"condition":{"volume":"new","disk":7,"version":1,"scrubs":false}}"#,
];

/// The calls that release 0.5.0 added, except `volume-restart`. That release takes its refusal for `false`, which is the only reply now.
fn calls_of_level_5() -> Vec<(&'static str, Value)> {
    vec![
        ("typed pool-space", json!({})),
        (r#"typed pool-unlisted-disks "default""#, json!([])),
        ("drbd-setup", json!({})),
    ]
}

/// Questions of release 0.5.0 about a job, an import or a snapshot that does not exist.
const UNDERSTOOD_AT_LEVEL_5: [&str; 5] = [
    "version",
    r#"typed backup-job {"Jobs":"new"}"#,
    r#"typed backup-job {"List":{"volume":"new","location":"/missing"}}"#,
    r#"typed import {"Finish":{"volume":"new","id":7}}"#,
    r#"snapshot {"cost":{"volume":"new","part":7,"version":1}}"#,
];

/// Jobs that a member forwards to the Primary, with ids from 1. They fail, because the volume does not exist.
const FORWARDED: [&str; 2] = [
    r#"on-primary {"Start":{"id":1,"job":{"Verify":{"id":1,"verb":"verify","resource":"missing"}}}}"#,
    r#"on-primary {"Start":{"id":2,"job":{"Backup":{"resource":"missing","directory":"@DIR@/alpha","is_full":true}}}}"#,
];

/// Steps of a snapshot that the catalog does not have.
const REFUSED: [&str; 2] =
    [r#"snapshot {"prepare":{"volume":"new","disk":7,"version":1}}"#, r#"snapshot {"capture":{"disk":7}}"#];

#[test]
fn daemon_replies_to_every_released_call() {
    let mut site = start_cluster();
    site.run("alpha", "volume create new --size 2M");
    site.run("alpha", "snapshot create new first");
    site.stop("charlie");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let listen = vec![format!("{}.3:7780", site.net).parse().unwrap()];
    let settings = Settings { folder: site.path("charlie/state/cluster"), listen, timing: RaftTiming::default() };
    let (member, _calls) = runtime.block_on(Consensus::start(settings)).unwrap();
    // This member has no controller, so it must not become the leader.
    member.stand_aside(true);
    let call = |kind: &str, body: &str| -> Result<Value, String> {
        let body = body.replace("@DIR@/", site.path("").to_str().unwrap());
        until(&body, SHORT, || match runtime.block_on(member.call("alpha", kind, body.clone().into_bytes(), SHORT)) {
            Ok(reply) => Ok(Ok(serde_json::from_slice(&reply).unwrap())),
            Err(CallError::Failed { why, .. }) => Ok(Err(why)),
            Err(error) => Err(error),
        })
    };

    assert_eq!(call("replacements", ""), Ok(json!([])));
    let replies_to = |calls: Vec<(&str, Value)>| -> String {
        let replies = calls.into_iter().map(|(body, expected)| {
            let mut reply = call("rollout", body).unwrap_or_else(|why| panic!("{body}: {why}"));
            // A backup's trial names a mount point only if the temporary directory is below one.
            if let Some(mount_point) = reply.get_mut("mount_point") {
                *mount_point = Value::Null;
            }
            assert_eq!(first_loss(&expected, &reply), None, "{body}: {reply}");
            let topic = body.trim_start_matches("typed ").split([' ', '{']).next().unwrap();
            json!({topic: reply}).to_string()
        });
        replies.collect()
    };
    check("member-calls", || replies_to(calls()));
    let unknown = call("rollout", r#"snapshot {"unknown":{}}"#).unwrap_err();
    for body in REFUSED.into_iter().chain(REFUSED_AT_LEVEL_3) {
        assert_ne!(call("rollout", body).unwrap_err(), unknown, "{body}");
    }

    check("level-3/member-calls", || replies_to(calls_of_level_3()));
    for (id, body) in (1..).zip(FORWARDED) {
        // A reply is null if the job has had no output for a second.
        let next = format!(r#"on-primary {{"Next":{{"id":{id}}}}}"#);
        let bodies = std::iter::once(body).chain(std::iter::repeat_n(next.as_str(), 60));
        let mut replies = bodies.map(|it| call("rollout", it).unwrap_or_else(|why| panic!("{it}: {why}")));
        let reply = replies.find(|reply| !reply.is_null()).expect("the job replies");
        assert!(reply["failed"]["exit"].is_u64() && reply["failed"]["sentence"].is_string(), "{body}: {reply}");
    }
    let typed = br#"typed pool-usage "missing""#.to_vec();
    let reply = runtime.block_on(member.call("alpha", "rollout", typed, SHORT)).unwrap();
    let error = String::from_utf8(reply.strip_prefix(b"error ").expect("the reply is an error").to_vec()).unwrap();
    check("level-3/member-error", || error.clone());

    check("level-4/member-calls", || replies_to(calls_of_level_4()));
    // These replies need not be JSON.
    let send = |kind: &str, body: &str| runtime.block_on(member.call("alpha", kind, body.into(), SHORT));
    assert_eq!(send("flush", r#"["new"]"#).unwrap(), b"");
    assert!(call("rollout", "catalog-level").unwrap().as_u64() >= Some(5));
    check("level-5/member-calls", || replies_to(calls_of_level_5()));
    for body in UNDERSTOOD_AT_LEVEL_4.into_iter().chain(UNDERSTOOD_AT_LEVEL_5) {
        match send("rollout", body) {
            Ok(_) => {}
            Err(CallError::Failed { why, .. }) => assert_ne!(why, unknown, "{body}"),
            Err(error) => panic!("{body}: {error}"),
        }
    }
}
