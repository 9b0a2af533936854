//! A daemon replies to requests below `/v1` with the statuses and keys of the release. `schemas` covers every route.

use std::fs::File;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::OpenOptionsExt;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;

use crate::json_output::check;
use crate::level_3::ALL_MEMBERS;
use crate::relocation::relocate_store;
use crate::site::{HTTP_USERS, Site};
use crate::wait::{SHORT, until};

const OPERATOR: &str = "tester:password-of-the-test";

/// Requests in their order, each with its body and the status of its reply.
const REQUESTS: &[(&str, &str, u16)] = &[
    ("GET /v1/health", "", 200),
    ("GET /v1/nodes", "", 200),
    ("GET /v1/pools/thin", "", 200),
    ("GET /v1/volumes?labels=app=db", "", 200),
    ("GET /v1/volumes/triple", "", 200),
    ("GET /v1/volumes/pair/snapshots/first", "", 200),
    ("GET /v1/volumes/missing", "", 404),
    // The options are those that a StorageClass can set.
    (
        "POST /v1/volumes",
        r#"{"name": "new", "size": 2097152, "copies": 3, "labels": {"app": "web"},
            "options": {"c-max-rate": "100M", "checksums": "off", "quorum": "majority", "rebuild-after": "30m"}}"#,
        200,
    ),
    ("POST /v1/volumes/new/grow", r#"{"size": 4194304}"#, 200),
    ("POST /v1/volumes/new/snapshots", r#"{"snapshot": "first"}"#, 200),
    ("PUT /v1/volumes/new/schedules/snapshot", r#"{"every-seconds": 86400, "keep": 2}"#, 200),
    ("PATCH /v1/volumes/new", r#"{"labels": {"app": "shop"}}"#, 200),
    ("PATCH /v1/volumes/triple", r#"{"unknown": 1}"#, 400),
    ("PATCH /v1/volumes/pair", r#"{"mount": "/srv/pair"}"#, 403),
    ("DELETE /v1/volumes/new/snapshots/first", "", 200),
    ("DELETE /v1/volumes/missing?if-exists=true", "", 200),
    ("POST /v1/nodes/echo/state", r#"{"state": "attach-only"}"#, 200),
    ("DELETE /v1/export-clients/writer", "", 409),
    ("DELETE /v1/export-clients/missing?if-exists=true", "", 200),
];

#[test]
fn released_requests_get_the_same_statuses_and_keys() {
    let mut site = Site::with_fixture("level-3");
    let mut users = File::options().write(true).create_new(true).mode(0o600).open(site.path(HTTP_USERS)).unwrap();
    writeln!(users, "operator {OPERATOR}").unwrap();
    for member in ALL_MEMBERS {
        relocate_store(&site, member);
        site.start(member);
    }
    site.wait_for_members();

    for &(request, body, expected) in REQUESTS {
        let words = request.split('?').next().unwrap().split([' ', '/']).filter(|word| !["", "v1"].contains(word));
        let name = words.collect::<Vec<_>>().join("-").to_lowercase();
        let reply = || {
            let (status, reply) = until(request, SHORT, || {
                let (status, reply) = send(&site, request, &name, body);
                let is_busy = serde_json::from_str::<Value>(&reply).unwrap()["error"]["kind"] == "busy";
                if is_busy { Err(reply) } else { Ok((status, reply)) }
            });
            assert_eq!(status, expected, "{request}: {reply}");
            let mut reply: Value = serde_json::from_str(&reply).unwrap();
            // The leader can record the time of the end after the reply.
            if let Some(ended) = reply.pointer_mut("/operation/ended") {
                *ended = Value::Null;
            }
            // The warnings depend on the file system that has the pools. `schemas` covers their keys.
            if let Some(Value::Array(warnings)) = reply.get_mut("warnings").filter(|_| !request.starts_with("GET")) {
                warnings.clear();
            }
            // So does the note that says how much a snapshot stores.
            if let Some(Value::Array(notes)) = reply.get_mut("notes") {
                notes.retain(|note| note.get("bytes").is_none());
            }
            reply.to_string()
        };
        // A query is repeated until its optional values appear. A repeated change would have another reply.
        let first = reply();
        check(&format!("http/{name}"), || if request.starts_with("GET") { reply() } else { first.clone() });
    }
    let volume = site.json("bravo", "volume show new --json");
    assert_eq!((volume["size"].as_u64(), volume["labels"]["app"].as_str()), (Some(4 << 20), Some("shop")));
    assert_eq!(send(&site, "GET /v1/openapi.json", "", ""), (200, shimai::api::http::document()));
}

/// Sends a request as an operator, and returns the status and the body of the reply.
fn send(site: &Site, request: &str, key: &str, body: &str) -> (u16, String) {
    let address = site.http_address("alpha");
    let mut reply = String::new();
    let mut stream = TcpStream::connect(&address).unwrap();
    stream.set_read_timeout(Some(SHORT)).unwrap();
    let mut head = format!("Host: {address}\r\nAuthorization: Basic {}\r\n", BASE64_STANDARD.encode(OPERATOR));
    if !request.starts_with("GET") {
        head += &format!("Idempotency-Key: {key}\r\nContent-Type: application/json\r\n");
    }
    write!(stream, "{request} HTTP/1.0\r\n{head}Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    stream.read_to_string(&mut reply).unwrap();
    let (head, body) = reply.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().parse().unwrap(), body.to_owned())
}
