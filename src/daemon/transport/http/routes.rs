//! Routes an HTTP request to its response. Request paths are only compared with constants, and never used as file
//! names.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode as Code};
use shimai_cluster::commands::ClusterCommand;
use shimai_control::{Request, Verb};
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_watch::check::{Check, CheckScope, evaluate, lag_bytes};
use shimai_watch::metrics;
use tokio::sync::mpsc;

use super::access::{HttpUser, is_own_host};
use super::body::ResponseBody;
use super::{Client, HttpServer, page, v1};
use crate::host::reply_sink::ReplySink;
use crate::monitoring::collector::{REPORT_CACHE_TIME, report, without_values};
use crate::monitoring::{health, liveness, storage_status};
use crate::service::cluster;
use crate::transport::verbs;

pub(super) type Response = hyper::Response<ResponseBody>;
type HttpError = (Code, String);

const PLAIN: &str = "text/plain; charset=utf-8";

/// The actions of the console outside `/v1`: name, verb, and arguments for the manager. None of them may discard data
/// or be irreversible.
const ACTIONS: &[(&str, Verb, &[&str])] = &[
    ("verify", Verb::Verify, &[]),
    ("pause-sync", Verb::PauseSync, &[]),
    ("resume-sync", Verb::ResumeSync, &[]),
    ("standby", Verb::Cluster, &["node", "standby"]),
    ("unstandby", Verb::Cluster, &["node", "unstandby"]),
    ("cleanup", Verb::Cluster, &["resource", "cleanup"]),
];
const ACTION_TIMEOUT: Duration = Duration::from_secs(30);

/// The request header that must repeat an action's target. It prevents CSRF, because another site cannot make a browser
/// send it.
const CONFIRM: &str = "shimai-confirm";

pub(super) async fn handle_request(server: &HttpServer, client: Client, head: &Parts, body: Incoming) -> Response {
    let mut response = match head.uri.path().split('/').nth(1) {
        Some("v1") => Box::pin(v1::handle_request(server, client, head, body)).await,
        _ => route(server, client, head).await.unwrap_or_else(|(code, why)| full_response(code, PLAIN, why + "\n")),
    };
    let specific_headers = match response.status() {
        Code::UNAUTHORIZED => Some((header::WWW_AUTHENTICATE, "Basic realm=\"shimai\", charset=\"UTF-8\"")),
        Code::METHOD_NOT_ALLOWED => Some((header::ALLOW, "GET, HEAD, OPTIONS")),
        _ => None,
    };
    let common_headers = [
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::CONTENT_SECURITY_POLICY, "default-src 'self'; img-src data:; frame-ancestors 'none'; base-uri 'none'"),
    ];
    for (name, value) in common_headers.into_iter().chain(specific_headers) {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

async fn route(server: &HttpServer, client: Client, head: &Parts) -> Result<Response, HttpError> {
    let path = head.uri.path();
    if header_value(head, "content-length").is_some_and(|length| length != "0")
        || head.headers.contains_key("transfer-encoding")
    {
        return Err((Code::PAYLOAD_TOO_LARGE, "requests must not have a body".into()));
    }
    if let (Some(action), &Method::POST) = (path.strip_prefix("/actions/"), &head.method) {
        return run_action(server, client, head, action).await;
    }
    if !matches!(head.method, Method::GET | Method::HEAD | Method::OPTIONS) {
        return Err((Code::METHOD_NOT_ALLOWED, "this route is read-only".into()));
    }
    if let Some(check) = path.strip_prefix('/').and_then(Check::named) {
        return probe(server, head, check).await;
    }
    let user = authenticate(server, head)?;
    if let Some((kind, text)) = page::file(path) {
        return Ok(full_response(Code::OK, kind, text));
    }
    match path {
        "/metrics" => {
            let text = metrics::render(&health::whole_view(&server.node).await);
            Ok(full_response(Code::OK, "text/plain; version=0.0.4", text))
        }
        "/storage" => Ok(json(&storage_status::local_view_with_space(&server.node).await)),
        "/copies" => Ok(json(&report(&server.node, REPORT_CACHE_TIME).await.copies())),
        "/report" => Ok(json(&health::report(&server.node).await)),
        "/actions" => {
            let allowed = ACTIONS.iter().filter(|_| user.as_ref().is_some_and(|user| user.is_operator));
            Ok(json(&allowed.map(|(name, ..)| name).collect::<Vec<_>>()))
        }
        "/events" => events(server, user.as_ref()),
        _ => Err((
            Code::NOT_FOUND,
            "unknown route; the routes include /, /health, /primary, /replica, /metrics, /report and /events".into(),
        )),
    }
}

/// Checks the `Host` header and authenticates the request. Returns the user, or `None` if no users are configured.
pub(super) fn authenticate(server: &HttpServer, head: &Parts) -> Result<Option<HttpUser>, HttpError> {
    let names = server.node.arguments().http_host.iter().map(String::as_str).chain([server.node.name()]);
    if !header_value(head, "host").is_some_and(|host| is_own_host(host, names)) {
        return Err((
            Code::MISDIRECTED_REQUEST,
            "unknown Host header; use this node's address, or start shimaid with --http-host NAME".into(),
        ));
    }
    server.secrets.with_current(|secrets| {
        let Some(users) = &secrets.users else { return Ok(None) };
        let user = header_value(head, "authorization").and_then(|shown| users.find(shown));
        user.map(Some).ok_or((Code::UNAUTHORIZED, "this route needs a user name and password from --http-users".into()))
    })
}

async fn probe(server: &HttpServer, head: &Parts, check: Check) -> Result<Response, HttpError> {
    let [resource, lag] = parameters(head, ["resource", "lag"])?;
    let lag_bytes =
        lag.as_deref().map(lag_bytes).transpose().map_err(|error| (Code::BAD_REQUEST, error.to_string()))?;
    let view = match (check, &resource) {
        (Check::Liveness, None) => Arc::new(liveness::view(&server.node).await),
        _ => report(&server.node, REPORT_CACHE_TIME).await,
    };
    match evaluate(&view, check, CheckScope { resource: resource.as_deref(), lag_bytes }) {
        None => Ok(full_response(Code::OK, PLAIN, "ok\n")),
        Some(why) => Err((Code::SERVICE_UNAVAILABLE, why)),
    }
}

fn events(server: &HttpServer, user: Option<&HttpUser>) -> Result<Response, HttpError> {
    let place = Arc::clone(&server.limits(user).streams).try_acquire_owned();
    let place = place.map_err(|_| {
        (Code::SERVICE_UNAVAILABLE, "too many clients are following the events; try again later".into())
    })?;
    let node = Arc::clone(&server.node);
    let (sender, lines) = mpsc::channel(1);
    spawn(async move {
        let mut request = Request::new(Verb::Events, None);
        let out = ReplySink::new(sender.clone(), "events");
        request.options.json = true;
        tokio::select! {
            _ = crate::monitoring::events::watch(&node, &request, without_values, &out) => {}
            () = sender.closed() => {}
        }
        drop(place);
    });
    Ok(respond(Code::OK, "application/x-ndjson", ResponseBody::Lines(lines)))
}

async fn run_action(server: &HttpServer, client: Client, head: &Parts, action: &str) -> Result<Response, HttpError> {
    let user = authenticate(server, head)?.filter(|user| user.is_operator);
    let user = user.ok_or((Code::FORBIDDEN, "only an operator in --http-users may run actions".into()))?;
    let known = ACTIONS.iter().find(|(name, ..)| *name == action);
    let (_, verb, arguments) = known.ok_or((Code::NOT_FOUND, "unknown action; /actions lists the actions".into()))?;
    let [target] = parameters(head, ["target"])?;
    // The manager would parse such a target as an option.
    let target = target.filter(|it| !it.is_empty() && !it.starts_with('-') && !it.contains('='));
    let target = target.ok_or((Code::BAD_REQUEST, "target= must name a resource, a service or a node".into()))?;
    if header_value(head, CONFIRM) != Some(&target) {
        return Err((Code::PRECONDITION_REQUIRED, format!("the header {CONFIRM} must repeat the target")));
    }
    tracing::info!(user = user.name, "over HTTP: {action} {target}");
    let mut request = Request::new(*verb, arguments.is_empty().then_some(&target));
    request.options.timeout_ms = Some(ACTION_TIMEOUT.as_millis() as u64);
    let node = &server.node;
    let out = Arc::new(ReplySink::discarding());
    let response = if arguments.is_empty() {
        verbs::handle_request(node, &request, &out).await
    } else {
        let command = ClusterCommand::parse(arguments.iter().copied().chain([target.as_str()]));
        let caller = client.caller(Some(&user));
        verbs::within_timeout(&request, &out, Box::pin(cluster::perform_as(node, &caller, &command, &out)))
            .await
            .unwrap_or_else(|error| error.response())
    };
    let refusal = response.complaint_with_next();
    refusal.map_or_else(|| Ok(full_response(Code::OK, PLAIN, "done\n")), |why| Err((Code::CONFLICT, why)))
}

pub(super) fn header_value<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers.get(name)?.to_str().ok()
}

/// Returns the values of the named query parameters. An unknown parameter is refused, because ignoring a typo would
/// answer a different question.
fn parameters<const N: usize>(head: &Parts, names: [&str; N]) -> Result<[Option<String>; N], HttpError> {
    let mut values = [const { None }; N];
    for (name, value) in form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()) {
        let place = names.iter().position(|known| *known == name);
        let place = place
            .ok_or_else(|| (Code::BAD_REQUEST, format!("this route accepts these parameters: {}", names.join(", "))))?;
        values[place] = Some(value.into_owned());
    }
    Ok(values)
}

fn json(value: &impl serde::Serialize) -> Response {
    full_response(Code::OK, "application/json", serde_json::to_string(value).expect("the value has only string keys"))
}

pub(super) fn full_response(code: Code, kind: &'static str, bytes: impl Into<Bytes>) -> Response {
    respond(code, kind, ResponseBody::Full(bytes.into()))
}

fn respond(code: Code, kind: &'static str, content: ResponseBody) -> Response {
    let response = hyper::Response::builder().status(code).header(header::CONTENT_TYPE, kind);
    response.body(content).expect("the headers are valid constants")
}
