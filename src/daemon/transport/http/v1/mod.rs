//! `/v1`, the management API over HTTP: authenticates, decodes, calls `service::call` and encodes.
//!
//! Not here: the routes and their OpenAPI document (`api::http`).

mod guard;
mod limits;

use std::sync::{Arc, LazyLock};

use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode as Code};
use percent_encoding::percent_decode_str;
use shimai_api::http::{self, Input, KEY_HEADER, Route};
use shimai_api::view::OperationState;
use shimai_api::{ApiError, ErrorKind, Reply, build};

pub(super) use self::limits::Limits;
use super::routes::{Response, authenticate, full_response, header_value};
use super::{Client, HttpServer};
use crate::host::reply_sink::ReplySink;
use crate::service;

const JSON: &str = "application/json";
const DOCUMENT_PATH: &str = "/v1/openapi.json";

/// An error with its status. That is the status of its kind, unless HTTP has a more exact one.
struct Failure(Code, ApiError);

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        Self(Code::from_u16(error.kind.http_status()).expect("each kind has a valid status"), error)
    }
}

impl Failure {
    fn invalid(code: Code, message: impl Into<String>) -> Self {
        Self(code, ApiError::new(ErrorKind::Invalid, message))
    }

    fn into_response(self) -> Response {
        full_response(self.0, JSON, format!("{}\n", serde_json::json!({ "error": self.1 })))
    }
}

pub(super) async fn handle_request(server: &HttpServer, client: Client, head: &Parts, body: Incoming) -> Response {
    respond(server, client, head, body).await.unwrap_or_else(Failure::into_response)
}

async fn respond(server: &HttpServer, client: Client, head: &Parts, body: Incoming) -> Result<Response, Failure> {
    let method = if head.method == Method::HEAD { "GET" } else { head.method.as_str() };
    if !head.method.is_safe() {
        // Before the password, so that a client is not asked to send one in clear text.
        guard::check_connection(client)?;
        guard::check_origin(&head.headers)?;
    }
    let user =
        authenticate(server, head).map_err(|(code, why)| Failure(code, ApiError::new(ErrorKind::Denied, why)))?;
    if (method, head.uri.path()) == ("GET", DOCUMENT_PATH) {
        static DOCUMENT: LazyLock<String> = LazyLock::new(http::document);
        return Ok(full_response(Code::OK, JSON, DOCUMENT.as_str()));
    }
    let mut input = input_of(head)?;
    let on_path = Vec::from_iter(http::routes().iter().filter(|route| route.matches(&input.segments)));
    let Some(route) = on_path.iter().find(|route| route.method == method) else { return Ok(no_route(&on_path)) };
    if route.is_change() {
        guard::check_role(user.as_ref())?;
    }
    // A page of another site cannot make a browser send this type.
    let media_type = header_value(head, "content-type").and_then(|value| value.split(';').next());
    if route.has_body() && !media_type.is_some_and(|it| it.trim().eq_ignore_ascii_case(JSON)) {
        let message = "this route needs a body with Content-Type: application/json; send {} if it has no fields";
        return Err(Failure::invalid(Code::UNSUPPORTED_MEDIA_TYPE, message));
    }
    input.body = limits::read_body(body).await?;
    let request = route.decode(&input)?;
    guard::check_values(&request)?;
    let caller = client.caller(user.as_ref());
    let progress = Arc::new(ReplySink::discarding());
    if route.is_change() {
        tracing::info!(caller = caller.name, "over HTTP: {method} {}", head.uri);
    }
    let limit = server.limits(user.as_ref()).requests.of(&request);
    let work = async { service::call(&server.node, &caller, request, &progress).await.map_err(ApiError::from) };
    let reply = limit.run(work).await?;
    Ok(full_response(status_of(&reply), JSON, route.encode(&reply)))
}

fn input_of(head: &Parts) -> Result<Input, Failure> {
    let key = head.headers.get(KEY_HEADER).map(|key| String::from_utf8(key.as_bytes().to_vec())).transpose();
    let key = key.map_err(|_| Failure::invalid(Code::BAD_REQUEST, format!("the header {KEY_HEADER} is not UTF-8")))?;
    let segments =
        head.uri.path().split('/').map(|segment| percent_decode_str(segment).decode_utf8_lossy().into_owned());
    let query = form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()).into_owned();
    Ok(build!(Input { segments: segments.collect(), query: query.collect(), key }))
}

/// The response for an unknown path, or for a method that the routes of a path do not have.
fn no_route(on_path: &[&Route]) -> Response {
    if on_path.is_empty() {
        // Not `NotFound`, from which a client would conclude that an object is gone.
        return Failure::invalid(Code::NOT_FOUND, format!("unknown route; {DOCUMENT_PATH} lists the routes"))
            .into_response();
    }
    let methods = Vec::from_iter(on_path.iter().map(|route| route.method)).join(", ");
    let mut response =
        Failure::invalid(Code::METHOD_NOT_ALLOWED, format!("this path accepts {methods}")).into_response();
    response.headers_mut().insert(header::ALLOW, HeaderValue::try_from(methods).expect("methods are ASCII"));
    response
}

fn status_of(reply: &Reply) -> Code {
    match reply {
        Reply::Change(change) if change.operation.as_ref().is_some_and(|it| it.state == OperationState::Running) => {
            Code::ACCEPTED
        }
        _ => Code::OK,
    }
}
