//! Tests of `/v1`, with curl, schemathesis and a generated client.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use shimai::api::http;

use super::http::{add_users, listen, use_tls};
use super::testbed::poll_slowly;
use super::{Server, repo_path};
use crate::harness::Node;
use crate::harness::network::{address, inside};
use crate::harness::tools::{run, spawn, tool};
use crate::s3_server::{S3Server, SECRETS};
use crate::volume_lab::{VolumeLab, items};

const VIEWER: &str = "-uvera:only-looks-at-things";
const OPERATOR: &str = "-uotto:may-also-do-things";
const LOOPBACK: &str = "http://127.0.0.1:9942";

/// Restarts a node with the HTTP port.
fn open_port(lab: &mut VolumeLab, side: usize, options: &[fn(&mut Node)]) {
    lab.kill_until_lost(side);
    listen(&mut lab.nodes[side]);
    options.iter().for_each(|add| add(&mut lab.nodes[side]));
    lab.start(side, None);
    lab.wait_for_members();
}

/// curl on a node.
#[derive(Clone)]
struct Client {
    namespace: String,
    server: String,
    options: Vec<String>,
}

impl Client {
    fn new(on: &Node, server: &str) -> Self {
        Self { namespace: on.namespace.clone(), server: server.into(), options: Vec::new() }
    }

    fn with(&self, option: &str) -> Self {
        let mut client = self.clone();
        client.options.push(option.into());
        client
    }

    /// Sends `METHOD PATH [BODY]`, and returns the status and the reply.
    fn send(&self, line: &str) -> (u16, Value) {
        let parts = Vec::from_iter(line.splitn(3, ' '));
        let mut curl = inside(&self.namespace, "curl");
        curl.args(["-sS", "--noproxy", "*", "-m120", "-w%{http_code}", "-X", parts[0]]).args(&self.options);
        curl.args(parts.get(2).into_iter().flat_map(|body| ["--json", *body]));
        let text = run(curl.arg(format!("{}{}", self.server, parts[1])));
        let (body, status) = text.split_at(text.len() - 3);
        (status.parse().unwrap(), serde_json::from_str(body).unwrap_or_else(|_| panic!("{line}: {text}")))
    }

    #[track_caller]
    fn ok(&self, line: &str) -> Value {
        let (status, reply) = self.send(line);
        assert_eq!(status, 200, "{line}: {reply}");
        reply
    }

    /// Asserts that the status, the kind and the message, joined by spaces, start with `expected`.
    #[track_caller]
    fn refused(&self, line: &str, expected: &str) {
        let (status, reply) = self.send(line);
        let [kind, message] = ["kind", "message"].map(|key| reply["error"][key].as_str().unwrap_or_default());
        assert!(format!("{status} {kind} {message}").starts_with(expected), "{line:.99}: {status} {reply}");
    }
}

#[test]
fn every_route_needs_its_role_and_no_change_names_a_program_or_a_path() {
    let mut lab = VolumeLab::new();
    open_port(&mut lab, 1, &[]);
    open_port(&mut lab, 2, &[add_users]);
    lab.ok(0, "volume create data --size 4M split-brain=hunter2 shared-secret=hunter2 cram-hmac-alg=sha256");
    lab.ok(0, "snapshot create data first");
    let [without_users, anonymous] = [1, 2].map(|side| Client::new(lab.node(side), LOOPBACK));
    let viewer = anonymous.with(VIEWER);
    let operator = anonymous.with(OPERATOR);
    let remote = Client::new(lab.node(0), &format!("http://{}:9942", address(2))).with(OPERATOR);
    for route in http::routes() {
        let path = route.path.split('/').map(|segment| match segment {
            "{id}" => "0000000000000001",
            "{node}" => "alpha",
            "{snapshot}" => "first",
            _ if segment.starts_with('{') => "data",
            _ => segment,
        });
        let body = if route.has_body() { " {}" } else { "" };
        let line = format!("{} {}{body}", route.method, Vec::from_iter(path).join("/"));
        anonymous.refused(&line, "401 denied");
        if route.is_change() {
            without_users.refused(&line, "403 denied only an operator");
            viewer.refused(&line, "403 denied only an operator");
            remote.refused(&line, "403 denied a change from another host needs TLS");
        } else {
            let (status, reply) = viewer.send(&line);
            assert!(status == 200 || reply["error"]["kind"] == "not-found", "{line}: {reply}");
            assert!(!reply.to_string().contains("hunter2"), "{line}: {reply}");
        }
    }
    lab.ok(0, &format!("schedule create data backup --every 1d --keep 7 --to {}", lab.scratch().display()));
    operator.ok(r#"PUT /v1/volumes/data/schedules/backup {"keep":8}"#);
    for line in [
        r#"PUT /v1/volumes/data/schedules/backup {"keep":7}"#,
        r#"PUT /v1/volumes/data/schedules/backup {"every-seconds":2}"#,
        r#"POST /v1/volumes {"name":"new","size":4194304,"options":{"tls":"no"}}"#,
        r#"POST /v1/volumes {"name":"new","size":4194304,"options":{"net.tls":"no"}}"#,
        r#"POST /v1/volumes {"name":"new","size":4194304,"mount":"DIR"}"#,
        r#"POST /v1/volumes {"name":"new","size":4194304,"options":{"split-brain":"true"}}"#,
        r#"PATCH /v1/volumes/data {"options":{"before-resync-target":"true"}}"#,
        r#"PATCH /v1/volumes/data {"options":{"allow-network-writes":"yes"}}"#,
        r#"POST /v1/pools {"name":"new","kind":{"directory":{"path":"DIR"}}}"#,
        r#"POST /v1/pools {"name":"new","kind":{"thin-directory":{"path":"DIR"}}}"#,
        r#"POST /v1/volumes/data/copies {"node":"charlie","address":"127.0.0.1:1"}"#,
        r#"PUT /v1/volumes/data/schedules/backup {"every-seconds":3600,"directory":"DIR"}"#,
    ] {
        operator.refused(&line.replace("DIR", lab.scratch().join("new").to_str().unwrap()), "403 denied");
    }
    operator.refused(r#"PATCH /v1/volumes/data {"options":{"handlers.split-brain":"true"}}"#, "403 denied");
    let label = r#"PATCH /v1/volumes/data {"labels":{"a":"b"}}"#;
    for (header, refusal) in [
        ("-HOrigin:http://127.0.0.1:9943", "403 denied a page of another site"),
        ("-HOrigin:null", "403 denied a page of another site"),
        ("-HSec-Fetch-Site:same-site", "403 denied a page of another site"),
        ("-HContent-Type:text/plain", "415 invalid"),
        ("-HHost:elsewhere.example", "421 denied"),
    ] {
        operator.with(header).refused(label, refusal);
    }
    assert_eq!(operator.with(&format!("-HOrigin:{LOOPBACK}")).ok(label)["changed"], true);
    assert_eq!(remote.ok("GET /v1/volumes/data/snapshots/first")["name"], "first");

    let standby = format!("{LOOPBACK}/actions/standby?target=charlie");
    run(inside(&operator.namespace, "curl").args([
        "-sSf",
        "--noproxy",
        "*",
        "-XPOST",
        OPERATOR,
        "-HShimai-Confirm:charlie",
        &standby,
    ]));
    let timeline = lab.ok(2, "timeline -1");
    assert!(timeline.lines().any(|it| it.contains("standby") && it.contains("http:otto@127.0.0.1")), "{timeline}");
}

/// Waits until no backup or restore of `volume` runs, and returns the jobs.
fn ended_jobs(operator: &Client, volume: &str) -> Value {
    poll_slowly("the job ends", || {
        let jobs = operator.ok(&format!("GET /v1/volumes/{volume}/backup-jobs"))["jobs"].take();
        if items(&jobs).any(|job| job["state"] == "running") { Err(jobs.to_string()) } else { Ok(jobs) }
    })
}

/// Starts a backup or a restore of `volume`, and waits until its job has succeeded.
fn run_job(operator: &Client, volume: &str, route: &str, body: &Value) {
    operator.ok(&format!("POST /v1/volumes/{volume}/{route} {body}"));
    let jobs = ended_jobs(operator, volume);
    assert!(items(&jobs).all(|job| job["state"] == "succeeded" && job["caller"] == "http:otto@127.0.0.1"), "{jobs}");
}

/// The request that restores the newest backup of `volume`.
fn newest_backup(operator: &Client, volume: &str, location: &str) -> Value {
    let newest = operator.ok(&format!("GET /v1/volumes/{volume}/backups?location={location}"))["items"][0].take();
    json!({ "location": location, "backup": newest["path"], "node": newest["nodes"][0] })
}

#[test]
fn operator_uses_only_scheduled_locations_and_cannot_delete_or_swap_backups() {
    let mut lab = VolumeLab::new();
    open_port(&mut lab, 2, &[add_users]);
    let operator = Client::new(lab.node(2), LOOPBACK).with(OPERATOR);
    let [plain, secret, other] = ["plain", "secret", "other"].map(|name| {
        fs::create_dir(lab.scratch().join(name)).unwrap();
        lab.scratch().join(name).display().to_string()
    });
    let key = run(tool("sh").args(["-c", "age-keygen | age-keygen -y"]));
    lab.ok(0, "volume create data --size 4M --copies 3");
    lab.ok(0, "volume create logs --size 4M --nodes alpha,bravo");
    lab.fill("data", 1);
    lab.ok(0, &format!("backup data {plain}"));
    lab.ok(0, &format!("schedule create data backup --every 1d --keep 1 --to {plain}"));
    lab.ok(0, &format!("schedule create logs backup --every 1d --to {secret} --encrypt-to {}", key.trim()));

    for location in [&other, &format!("{plain}/../other"), &format!("{plain}/data")] {
        let body = json!({ "location": location });
        operator.refused(&format!("GET /v1/volumes/data/backups?location={location}"), "403 denied no backup schedule");
        operator.refused(&format!("POST /v1/volumes/data/backups {body}"), "403 denied no backup schedule");
        operator.refused(&format!("PUT /v1/volumes/data/schedules/backup {body}"), "403 denied no backup schedule");
    }
    operator.refused(&format!("GET /v1/volumes/..%2Fother/backups?location={plain}"), "400 invalid");
    let mut unlisted = newest_backup(&operator, "data", &plain);
    unlisted["backup"] = json!(other);
    operator.refused(&format!("POST /v1/volumes/data/restore {unlisted}"), "404 not-found");
    assert_eq!(fs::read_dir(&other).unwrap().count(), 0);

    // Backups on demand do not count for `--keep`, and a new schedule cannot bring a `keep` to existing backups.
    let first = newest_backup(&operator, "data", &plain);
    lab.fill("data", 2);
    run_job(&operator, "data", "backups", &json!({ "location": plain }));
    assert!(lab.ok(0, &format!("backups {plain}")).contains("/_on-demand/data/000001"));
    assert!(!Path::new(&plain).join("data/000002").exists());
    let schedule = json!({ "name": "plain", "location": plain, "every-seconds": 86400, "keep": 1 });
    operator.ok(&format!("PUT /v1/volumes/logs/schedules/backup {schedule}"));
    operator.ok("DELETE /v1/volumes/data/schedules/backup");
    operator.refused(&format!("PUT /v1/volumes/data/schedules/backup {schedule}"), "403 denied keep could delete");

    operator.refused(r#"POST /v1/volumes/logs/rename {"new-name":"other"}"#, "403 denied a schedule of logs deletes");
    operator.ok(r#"POST /v1/volumes/data/rename {"new-name":"other"}"#);
    let listed = operator.ok(&format!("GET /v1/volumes/other/backups?location={plain}"));
    assert!(items(&listed["items"]).any(|it| it["path"] == first["backup"]), "{listed}");
    operator.refused(&format!("PUT /v1/volumes/other/schedules/backup {schedule}"), "403 denied keep could delete");
    operator.ok(r#"POST /v1/volumes/other/rename {"new-name":"data"}"#);

    // The keys of a location apply to every volume.
    run_job(&operator, "data", "backups", &json!({ "location": secret }));
    let encrypted = newest_backup(&operator, "data", &secret);
    operator.refused(&format!("POST /v1/volumes/data/restore {encrypted}"), "403 denied the backup is encrypted");
    let schedule = json!({ "location": secret, "every-seconds": 86400 });
    let created = operator.ok(&format!("PUT /v1/volumes/data/schedules/backup {schedule}"));
    assert_eq!(created["schedule"]["recipients"], json!([key.trim()]));

    let client = lab.open(lab.primary("data"), "data");
    operator.refused(&format!("POST /v1/volumes/data/restore {first}"), "409 in-use");
    drop(client);
    let dry_run = operator.ok(&format!("POST /v1/volumes/data/restore?dry-run=true {first}"));
    assert_eq!(dry_run["changed"], true);
    assert_eq!(lab.size_and_fill("data").1, 2);

    lab.kill(1);
    lab.wait_for_members();
    lab.wait_for_output(2, "status", "* data: degraded, ");
    let listed = operator.ok(&format!("GET /v1/volumes/data/backups?location={plain}"));
    assert_eq!(listed["problems"], json!(["bravo is offline, so its backups are not listed"]));
    run_job(&operator, "data", "restore", &first);
    assert_eq!(lab.size_and_fill("data").1, 1);
    run_job(&operator, "data", "backups", &json!({ "location": plain }));
    lab.start(1, None);
    lab.wait_for_members();
    lab.wait_until_idle();

    // The backups of a deleted volume fill a new one, but overwrite no other volume of that name.
    operator.ok("DELETE /v1/volumes/data");
    let mut as_new = first.clone();
    as_new["new-volume"] = json!("again");
    run_job(&operator, "data", "restore", &as_new);
    assert_eq!(lab.size_and_fill("again").1, 1);
    lab.ok(0, "volume create data --size 4M");
    operator.refused(&format!("POST /v1/volumes/data/restore {first}"), "403 denied the backup was not taken from");
    assert!(lab.ok(0, "timeline -1").contains("by http:otto@127.0.0.1 (restore)"));
}

#[test]
fn jobs_in_a_bucket_outlast_their_request_and_report_progress_and_failure() {
    let mut lab = VolumeLab::unjoined(1, None);
    let mut s3 = S3Server::start(lab.node(0));
    lab.kill(0);
    let variables = [
        ("AWS_ACCESS_KEY_ID", SECRETS[0]),
        ("AWS_SECRET_ACCESS_KEY", SECRETS[1]),
        ("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9000"),
    ];
    lab.nodes[0].environment.extend(variables.map(|(name, value)| (name, value.to_owned())));
    listen(&mut lab.nodes[0]);
    add_users(&mut lab.nodes[0]);
    lab.start(0, None);
    lab.ok(0, &format!("cluster init lab --address {}", address(0)));
    lab.wait_for_members();
    lab.ok(0, "volume create data --size 8M --copies 1");
    lab.ok(0, "schedule create data backup --every 1d --to s3://vault/lab");
    lab.fill("data", 7);
    let operator = Client::new(lab.node(0), LOOPBACK).with(OPERATOR);
    let back_up = r#"POST /v1/volumes/data/backups {"location":"s3://vault/lab"}"#;

    s3.inject(&["hold PUT.*manifest"]);
    assert_eq!(operator.ok(back_up)["notes"][0]["message"], "it has started on alpha, and continues there");
    s3.wait_for_faults();
    operator.refused(back_up, "409 busy");
    s3.ask("release");
    assert_eq!(ended_jobs(&operator, "data")[0]["state"], "succeeded");

    lab.fill("data", 8);
    run_job(&operator, "data", "restore", &newest_backup(&operator, "data", "s3://vault/lab"));
    assert_eq!(lab.size_and_fill("data").1, 7);

    let mut as_new = newest_backup(&operator, "data", "s3://vault/lab");
    as_new["new-volume"] = json!("again");
    s3.inject(&["hold GET.*volume-0.*bytes=2[0-9]{5}-"]);
    operator.ok(&format!("POST /v1/volumes/data/restore {as_new}"));
    s3.wait_for_faults();
    // A restore reports its progress only when it has been writing for a second.
    crate::pause(std::time::Duration::from_millis(1100));
    s3.ask("release");
    let restored = ended_jobs(&operator, "again")[0].take();
    assert!(restored["state"] == "succeeded" && restored["percent"].is_u64(), "{restored}");
    assert_eq!(lab.size_and_fill("again").1, 7);

    s3.inject(&["403 PUT.*volume-0"]);
    // The reply has the failure only if that comes within the wait of the request.
    operator.send(back_up);
    let failed = ended_jobs(&operator, "data")[3].take();
    assert!(failed["state"] == "failed" && failed["messages"].to_string().contains("denied the request"), "{failed}");
    assert!(!SECRETS.iter().any(|secret| failed.to_string().contains(secret)), "{failed}");
    assert!(lab.ok(0, "timeline -1").contains("backup of data failed on alpha"));
}

#[test]
fn volume_is_managed_over_tls_through_a_member_without_a_copy() {
    let mut lab = VolumeLab::new();
    open_port(&mut lab, 2, &[add_users, use_tls]);
    let client = Client::new(lab.node(0), "https://localhost:9942").with(OPERATOR);
    let client = client.with("--cacert").with(lab.node(2).dir.join("server-cert.pem").to_str().unwrap());
    let client = client.with("--connect-to").with(&format!("::{}:", address(2)));
    let version = client.ok("GET /v1/watch")["version"].as_u64().unwrap();

    let keyed = client.with("-HIdempotency-Key:order 1");
    let body = json!({ "name": "data", "size": 4 << 20, "nodes": ["alpha", "bravo"], "labels": { "app": "db" } });
    let (status, started) = keyed.send(&format!("POST /v1/volumes?no-wait=true {body}"));
    assert_eq!(status, if started["operation"]["state"] == "running" { 202 } else { 200 }, "{started}");
    let operation =
        client.ok(&format!("GET /v1/operations/{}?wait=true", started["operation"]["id"].as_str().unwrap()));
    let caller = format!("http:otto@{}", address(0));
    assert_eq!([&operation["state"], &operation["caller"]], ["succeeded", caller.as_str()]);
    lab.wait_for_output(1, "timeline -1", &caller);
    assert_eq!(keyed.ok(&format!("POST /v1/volumes {body}"))["changed"], false);
    client.refused(&format!("POST /v1/volumes {body}"), "409 exists");
    let watched = client.ok(&format!("GET /v1/watch?after={version}"));
    assert!(watched["version"].as_u64() > Some(version) && watched["volumes"][0]["name"] == "data", "{watched}");
    for (label, count) in [("db", 1), ("web", 0)] {
        assert_eq!(items(&client.ok(&format!("GET /v1/volumes?labels=app={label}"))["items"]).count(), count);
    }

    lab.fill("data", 1);
    client.ok(r#"POST /v1/volumes/data/snapshots {"snapshot":"first"}"#);
    lab.fill("data", 2);
    client.ok("POST /v1/volumes/data/snapshots/first/rollback {}");
    client.ok(r#"POST /v1/volumes/data/grow {"size":8388608}"#);
    assert_eq!(lab.size_and_fill("data"), (8 << 20, 1));
    for is_new in [true, false] {
        assert_eq!(client.ok(r#"PUT /v1/volumes/data/schedules/verify {"every-seconds":86400}"#)["changed"], is_new);
    }

    for snapshot in items(&client.ok("GET /v1/snapshots")["items"]) {
        client.ok(&format!("DELETE /v1/volumes/data/snapshots/{}", snapshot["name"].as_str().unwrap()));
    }
    client.refused("DELETE /v1/volumes/data?volume-id=0000000000000001", "404 not-found");
    for exists in [true, false] {
        assert_eq!(client.ok("DELETE /v1/volumes/data?if-exists=true")["changed"], exists);
    }
    client.refused("GET /v1/volumes/data", "404 not-found");

    (0..2).for_each(|side| lab.kill(side));
    lab.wait_for_output(2, "status", "NO QUORUM");
    assert_eq!(client.ok("GET /v1/volumes")["is-stale"], true);
    client.refused(&format!("POST /v1/volumes {body}"), "503 no-quorum");
}

#[test]
fn bodies_and_watches_are_limited_and_leave_room_for_other_requests() {
    let mut lab = VolumeLab::with_nodes(1);
    open_port(&mut lab, 0, &[add_users]);
    let client = Client::new(lab.node(0), LOOPBACK).with(OPERATOR);
    let padded = |bytes: usize| format!("PATCH /v1/volumes/none {{{}}}", " ".repeat(bytes - 2));
    for header in ["-HExpect:100-continue", "-HTransfer-Encoding:chunked"] {
        client.with(header).refused(&padded(64 << 10), "404 not-found");
        client.with(header).refused(&padded((64 << 10) + 1), "413 invalid");
    }
    client.with("-HContent-Length:3").refused(&padded(2), "408 invalid");

    // The daemon serves 32 of these, and refuses the last one.
    let watch = "/v1/watch?after=999999999";
    let mut curl = inside(&client.namespace, "curl");
    let log = lab.scratch().join("watches");
    curl.args(["-sNZ", "--parallel-immediate", "--noproxy", "*", VIEWER]);
    let watches = Server(spawn(curl.args(vec![format!("{LOOPBACK}{watch}&wait-seconds=300"); 33]), &log));
    poll_slowly("a watch is refused", || {
        let text = fs::read_to_string(&log).unwrap();
        text.contains("busy").then_some(()).ok_or(text)
    });
    let watch = format!("GET {watch}&wait-seconds=0");
    let viewer = Client::new(lab.node(0), LOOPBACK).with(VIEWER);
    viewer.refused(&watch, "429 busy");
    client.ok(&watch);
    client.ok("GET /v1/nodes/alpha");
    client.ok("DELETE /v1/volumes/none?if-exists=true");
    drop(watches);
    poll_slowly("a closed connection frees its place", || {
        let (status, reply) = viewer.send(&watch);
        (status == 200).then_some(()).ok_or(reply.to_string())
    });
}

#[test]
fn tokens_in_urls_and_command_lines_reach_neither_a_viewer_nor_the_log() {
    let mut lab = VolumeLab::with_nodes(1);
    open_port(&mut lab, 0, &[add_users]);
    let get = |path: &str| {
        let mut curl = inside(&lab.node(0).namespace, "curl");
        curl.args(["-sSfN", "--noproxy", "*", VIEWER]).arg(format!("{LOOPBACK}{path}"));
        curl
    };
    let wait_for = |file: &Path, wanted: &str| {
        poll_slowly(wanted, || {
            let text = fs::read_to_string(file).unwrap();
            text.contains(wanted).then_some(()).ok_or(text)
        });
    };
    let events = lab.scratch().join("events");
    let log = lab.node(0).log();
    let _stream = Server(spawn(&mut get("/events"), &events));
    wait_for(&events, "exists");
    lab.ok(0, "alert create path=/bin/false id=page");
    lab.ok(0, "alert recipient add page value=hunter2");
    lab.ok(0, &format!("resource create web http url={LOOPBACK}/hunter2?key=hunter2 op start timeout=4s"));
    let start = format!("start=echo cannot get {LOOPBACK}/hunter2 >&2; false hunter2");
    lab.node(0).ok(&["resource", "create", "job", "exec", &start, "stop=true", "monitor=false"]);
    ["the status is 401", "cannot get", "/bin/false has returned"].iter().for_each(|it| wait_for(&log, it));
    lab.node(0).ok(&["property", "set", "quorum-exec=/bin/false hunter2", "policy-exec=/bin/false hunter2"]);
    wait_for(&log, "quorum-exec: `/bin/false`");
    wait_for(&events, "property set");
    let replies = ["/report", "/metrics", "/v1/summary", "/v1/health"].map(|path| run(&mut get(path)));
    for text in replies.into_iter().chain([events, log].map(|file| fs::read_to_string(file).unwrap())) {
        assert_eq!(text.lines().find(|line| line.contains("hunter2")), None);
    }
}

#[test]
fn generated_python_client_takes_a_volume_through_its_life() {
    let packages = repo_path("target/client-generator");
    assert!(packages.exists(), "openapi-python-client is missing; run `cargo xtask ci ecosystem-packages`");
    let mut lab = VolumeLab::with_nodes(1);
    open_port(&mut lab, 0, &[add_users]);
    lab.ok(0, &format!("pool create files --dir {}", lab.scratch().join("files").display()));
    fs::write(lab.scratch().join("openapi.json"), http::document()).unwrap();
    fs::write(lab.scratch().join("generator.yml"), "post_hooks: []").unwrap();
    let python = || {
        let mut command = inside(&lab.node(0).namespace, "/usr/bin/python3");
        command.env("PYTHONPATH", format!("{}:.", packages.display())).current_dir(lab.scratch());
        command
    };
    let options = "--path=openapi.json --config=generator.yml --meta=none --output-path=generated --fail-on-warning";
    run(python().args(["-m", "openapi_python_client", "generate"]).args(options.split(' ')));
    let script = repo_path("tests/tools/generated_client/volume_life.py");
    run(python().arg(script).args([LOOPBACK, OPERATOR.trim_start_matches("-u")]));
}

#[test]
fn schemathesis_finds_no_reply_that_contradicts_the_document() {
    let mut lab = VolumeLab::with_nodes(1);
    open_port(&mut lab, 0, &[add_users]);
    for line in [
        "volume create data --size 4M --copies 1 --multi-copy",
        "snapshot create data first",
        "schedule create data snapshot --every 1d",
    ] {
        lab.ok(0, line);
    }
    let [packages, tools] = ["target/schemathesis/site-packages", "tests/tools/schemathesis"].map(repo_path);
    let mut command = inside(&lab.node(0).namespace, "env");
    command.arg(packages.join("bin/st")).arg("--config-file").arg(tools.join("schemathesis.toml"));
    command.args(["run", &format!("{LOOPBACK}/v1/openapi.json"), "--auth", OPERATOR.trim_start_matches("-u")]);
    command.args(["--suppress-health-check=all", "--request-timeout=120", "--no-shrink", "--max-redirects=0"]);
    match std::env::var_os("SHIMAI_ECOSYSTEM_FULL") {
        Some(_) => command.args(["--phases=coverage,fuzzing", "--max-examples=50"]),
        None => command.args(["--phases=fuzzing", "--max-examples=6", "--generation-deterministic"]),
    };
    command.env("PYTHONPATH", std::env::join_paths([packages, tools]).unwrap()).current_dir(lab.scratch());
    let report = run(command.envs([("PYTHONDONTWRITEBYTECODE", "1"), ("no_proxy", "*")]));
    println!("{report}");
    assert!(report.contains(&format!("Tested: {}\n", http::routes().len())));
    assert!(!fs::read_to_string(lab.node(0).log()).unwrap().contains("panicked"));
    lab.wait_for_members();
}
