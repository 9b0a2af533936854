//! The HTTP server on the plugin's socket.

use std::future::poll_fn;
use std::io;
use std::os::fd::OwnedFd;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use shimai_api::{ApiError, ErrorKind};
use shimai_io::task::{spawn, spawn_blocking};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::{sleep, timeout};

use super::driver::Driver;
use super::protocol::{Call, GET_PATH, describe_error};

/// The largest body of a request. A real one has a name and a few options.
const BODY_BYTES_MAX: usize = 64 << 10;

/// How long the reply to `Unmount` waits for the detach. After its timeout of 5 s, Podman would count the volume as still mounted,
/// and would send no `Mount` for the next container.
const UNMOUNT_WAIT: Duration = Duration::from_secs(3);

/// The pause after a failed `accept`, which is caused by a lack of descriptors or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const MEDIA_TYPE: &str = "application/vnd.docker.plugins.v1.2+json";

/// Serves root's connections. It returns only if the listener is unusable.
pub(super) async fn serve(listener: OwnedFd, driver: Arc<Driver>) -> io::Result<()> {
    let listener = std::os::unix::net::UnixListener::from(listener);
    listener.set_nonblocking(true)?;
    let listener = UnixListener::from_std(listener)?;
    loop {
        match listener.accept().await {
            // The mode of a socket that systemd has passed may admit a group.
            Ok((stream, _)) if stream.peer_cred().is_ok_and(|peer| peer.uid() == 0) => {
                drop(spawn(serve_connection(stream, Arc::clone(&driver))));
            }
            Ok(_) => remark!("refused a connection, because only root may use the plugin"),
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn serve_connection(stream: UnixStream, driver: Arc<Driver>) {
    let service = service_fn(move |request| respond(request, Arc::clone(&driver)));
    // An engine closes the connection when its timeout expires.
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

/// An error closes the connection without a reply.
///
/// Docker takes every error in a reply to `Get` for an absent volume: it forgets the volume, and gives the container an empty local
/// one. Only a network error makes it refuse the start. It then repeats the request with an empty body, which gets no reply either.
async fn respond(request: Request<Incoming>, driver: Arc<Driver>) -> io::Result<Response<String>> {
    let is_get = request.uri().path() == GET_PATH;
    match handle(request, driver).await {
        Err(error) if is_get && error.kind != ErrorKind::NotFound => {
            remark!("cannot find out whether a volume exists, so the engine gets no reply: {}", describe_error(&error));
            Err(io::ErrorKind::ConnectionAborted.into())
        }
        result => Ok(response(result)),
    }
}

/// The work continues if the engine stops waiting, so a repeated call finds it done.
async fn handle(request: Request<Incoming>, driver: Arc<Driver>) -> Result<Value, ApiError> {
    let (head, body) = request.into_parts();
    let call = Call::parse(head.uri.path(), &read_body(body).await?)?;
    // This happens in the order of the calls, whereas their threads can overtake each other.
    driver.record(&call);
    let is_unmount = matches!(call, Call::Unmount { .. });
    let work = spawn_blocking(move || driver.perform(&call));
    if is_unmount {
        let _ = timeout(UNMOUNT_WAIT, work).await;
        return Ok(json!({}));
    }
    work.await.map_err(|error| ApiError::new(ErrorKind::Failed, error.to_string()))?
}

async fn read_body(mut body: Incoming) -> Result<Vec<u8>, ApiError> {
    let invalid = |message: String| ApiError::new(ErrorKind::Invalid, message);
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let frame = frame.map_err(|error| invalid(format!("cannot decode the request: {error}")))?;
        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());
        if bytes.len() > BODY_BYTES_MAX {
            return Err(invalid(format!("the request has more than {BODY_BYTES_MAX} bytes; use shorter options")));
        }
    }
    Ok(bytes)
}

/// Podman recognizes an error only by the status.
fn response(result: Result<Value, ApiError>) -> Response<String> {
    let (status, body) = match result {
        Ok(body) => (StatusCode::OK, body),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, json!({ "Err": describe_error(&error) })),
    };
    let mut response = Response::new(body.to_string());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(MEDIA_TYPE));
    response
}
