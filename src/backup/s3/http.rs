//! A blocking HTTP client for one server. It uses no proxy and follows no redirect.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use hyper::client::conn::http1::SendRequest;
use hyper::{Request, Response};
use parking_lot::Mutex;
use shimai_client::http::{NoTrustedCertificate, Server};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;
use tokio::time::timeout;
use url::Url;

use crate::activity;

/// A request fails if no data moves for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const FRAME_BYTES: usize = 64 << 10;
pub(super) const REPLY_BYTES_MAX: usize = 8 << 20;

pub(super) struct HttpClient {
    server: Server,
    idle: Mutex<Vec<SendRequest<Payload>>>,
    runtime: Runtime,
}

impl HttpClient {
    /// Trusts the certificates in `ca_bundle`, or else those of the system.
    pub(super) fn new(url: &Url, ca_bundle: Option<&Path>) -> anyhow::Result<Self> {
        let mut server =
            Server::new(url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
        if url.scheme() == "https" {
            server = server.with_tls(ca_bundle).map_err(|error| match error.is::<NoTrustedCertificate>() {
                true => anyhow!(
                    "there is no CA certificate for the S3 endpoint; install ca-certificates, or set AWS_CA_BUNDLE"
                ),
                false => error,
            })?;
        }
        Ok(Self {
            server,
            idle: Mutex::default(),
            runtime: Builder::new_multi_thread().worker_threads(1).enable_all().build()?,
        })
    }

    pub(super) fn send(&self, request: Request<Bytes>) -> io::Result<Response<Vec<u8>>> {
        let progress = Arc::new(Notify::new());
        let request = request.map(|rest| Payload { rest, progress: Arc::clone(&progress) });
        let result = self.runtime.block_on(async {
            let mut exchange = pin!(self.exchange(request, &progress));
            loop {
                tokio::select! {
                    result = &mut exchange => return result,
                    moved = timeout(IDLE_TIMEOUT, progress.notified()) => moved?,
                }
            }
        });
        result.inspect_err(|_| self.idle.lock().clear())
    }

    async fn exchange(&self, request: Request<Payload>, progress: &Notify) -> io::Result<Response<Vec<u8>>> {
        let mut connection = self.connection().await?;
        let (head, mut body) = connection.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let mut bytes = Vec::new();
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            bytes.extend_from_slice(&frame.map_err(io::Error::other)?.into_data().unwrap_or_default());
            if bytes.len() > REPLY_BYTES_MAX {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            progress.notify_one();
            // This includes the white space that a server sends while it completes an upload.
            if head.status.is_success() {
                activity::record();
            }
        }
        self.idle.lock().push(connection);
        Ok(Response::from_parts(head, bytes))
    }

    async fn connection(&self) -> io::Result<SendRequest<Payload>> {
        let idle = self.idle.lock().pop();
        if let Some(mut connection) = idle
            && connection.ready().await.is_ok()
        {
            return Ok(connection);
        }
        self.server.connect().await
    }
}

/// The body of a request. It leaves in frames, so that a slow link is distinguished from one that hangs.
struct Payload {
    rest: Bytes,
    progress: Arc<Notify>,
}

impl Body for Payload {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let length = self.rest.len().min(FRAME_BYTES);
        self.progress.notify_one();
        // A small request fits into the buffer of a dead connection.
        if length == FRAME_BYTES {
            activity::record();
        }
        Poll::Ready((length > 0).then(|| Ok(Frame::data(self.rest.split_to(length)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.rest.len() as u64)
    }
}
