//! A daemon understands the calls that a member of release 0.2.0 sends, and replies with the keys that such a member reads.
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
        (r#"backup-directory "@DIR@/alpha""#, Value::Null),
        (r#"snapshot {"progress":{"disk":7}}"#, Value::Null),
        (r#"snapshot {"export":{"volume":"new","version":1}}"#, json!({})),
    ]
}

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
    assert!(call("rollout", "catalog-level").unwrap().as_u64() >= Some(2));
    check("member-calls", || {
        let replies = calls().into_iter().map(|(body, expected)| {
            let reply = call("rollout", body).unwrap_or_else(|why| panic!("{body}: {why}"));
            assert_eq!(first_loss(&expected, &reply), None, "{body}: {reply}");
            let topic = body.split([' ', '{']).next().unwrap();
            json!({topic: reply}).to_string()
        });
        replies.collect()
    });
    let unknown = call("rollout", r#"snapshot {"unknown":{}}"#).unwrap_err();
    for body in REFUSED {
        assert_ne!(call("rollout", body).unwrap_err(), unknown, "{body}");
    }
}
