//! Sends S3 requests, and repeats them after errors that may pass.
//!
//! Invariant: an error has neither the signed URL nor the text of a reply, because both can contain credentials.

use std::io;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::Engine as _;
use bytes::Bytes;
use hyper::{Request, Response};
use md5::{Digest, Md5};
use rusty_s3::{Bucket, Credentials, Method, S3Action};
use shimai_io::clock;
use url::{Position, Url};

use super::http::HttpClient;
use super::settings::Settings;

const SIGNATURE_LIFETIME: Duration = Duration::from_secs(3600);
/// The pause doubles with each attempt.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// No attempt begins later than this after the first failure.
const RETRY_TIME: Duration = Duration::from_secs(150);
/// The attempts until the endpoint has replied once. A wrong address should not take minutes to report.
const FIRST_CONTACT_ATTEMPTS: u32 = 5;

/// The header with which a write fails if its object exists.
pub(super) const IF_ABSENT: (&str, &str) = ("if-none-match", "*");

/// Why a request has failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum S3Error {
    #[error("the connection to the S3 endpoint {endpoint} failed: {cause}")]
    Connection { endpoint: String, cause: String },
    #[error("the S3 endpoint replied with status {status} ({code})")]
    Status { status: u16, code: String },
    #[error(
        "the S3 endpoint denied the request ({code}); check the credentials, their permissions, the region and this node's clock"
    )]
    Denied { code: String },
    #[error(
        "the S3 endpoint replied with a redirect, which shimai does not follow; configure the endpoint and the region of the bucket"
    )]
    Redirect,
    #[error("cannot decode the reply of the S3 endpoint")]
    InvalidReply,
}

impl S3Error {
    pub(super) fn has_status(&self, wanted: u16) -> bool {
        matches!(self, Self::Status { status, code } if *status == wanted && code != "NoSuchBucket")
    }

    fn may_pass(&self) -> bool {
        match self {
            Self::Status { status, code } => {
                matches!(status, 200 | 408 | 409 | 429 | 500 | 502..=504)
                    || ["RequestTimeout", "BadDigest", "IncompleteBody"].contains(&code.as_str())
            }
            other => matches!(other, Self::Connection { .. }),
        }
    }
}

impl From<S3Error> for io::Error {
    fn from(error: S3Error) -> Self {
        Self::new(if error.has_status(404) { io::ErrorKind::NotFound } else { io::ErrorKind::Other }, error)
    }
}

/// A successful reply.
pub(super) struct Reply(Response<Vec<u8>>);

impl Reply {
    pub(super) fn header(&self, name: &str) -> Result<&str, S3Error> {
        self.0.headers().get(name).and_then(|value| value.to_str().ok()).ok_or(S3Error::InvalidReply)
    }

    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(self.0.body()).unwrap_or_default()
    }
}

/// The client of one bucket.
pub(super) struct Client {
    settings: Settings,
    http: HttpClient,
    has_had_reply: AtomicBool,
    /// The error that has outlasted all attempts. Later requests fail with it at once, except for one attempt to clean up.
    outage: OnceLock<S3Error>,
}

impl Client {
    pub(super) fn new(settings: Settings) -> anyhow::Result<Self> {
        let http = HttpClient::new(settings.bucket.base_url(), settings.ca_bundle.as_deref())?;
        Ok(Self { settings, http, has_had_reply: AtomicBool::new(false), outage: OnceLock::new() })
    }

    /// What every action is built from.
    pub(super) const fn access(&self) -> (&Bucket, Option<&Credentials>) {
        (&self.settings.bucket, Some(&self.settings.credentials))
    }

    pub(super) fn send<'a, A: S3Action<'a>>(
        &self,
        mut action: A,
        header: Option<(&str, &str)>,
        body: Bytes,
    ) -> Result<Reply, S3Error> {
        // The signature does not cover the body, but it covers this digest.
        let digest =
            (A::METHOD == Method::Put).then(|| base64::engine::general_purpose::STANDARD.encode(Md5::digest(&body)));
        let headers: Vec<_> =
            header.into_iter().chain(digest.as_deref().map(|digest| ("content-md5", digest))).collect();
        for (name, value) in &headers {
            action.headers_mut().insert((*name).to_owned(), (*value).to_owned());
        }
        let attempt = || self.attempt(A::METHOD, &action.sign(SIGNATURE_LIFETIME), &headers, body.clone());
        match self.outage.get() {
            Some(_) if A::METHOD == Method::Delete => attempt(),
            Some(error) => Err(error.clone()),
            None => self.retry(&attempt),
        }
    }

    /// Sends CreateMultipartUpload. The action of `rusty_s3` has the query `uploads=1`, which not every server accepts.
    pub(super) fn create_upload(&self, key: &str) -> Result<Reply, S3Error> {
        let Settings { bucket, credentials, .. } = &self.settings;
        self.retry(&|| {
            let url = rusty_s3::signing::sign(
                &(UNIX_EPOCH + clock::time_of_day()).try_into().expect("the year has four digits"),
                Method::Post,
                bucket.object_url(key),
                credentials.key(),
                credentials.secret(),
                credentials.token(),
                bucket.region(),
                SIGNATURE_LIFETIME.as_secs(),
                std::iter::once(("uploads", "")),
                std::iter::empty(),
            );
            self.attempt(Method::Post, &url, &[], Bytes::new())
        })
    }

    fn retry(&self, attempt: &dyn Fn() -> Result<Reply, S3Error>) -> Result<Reply, S3Error> {
        let (mut count, mut pause, mut first_failure) = (1, FIRST_PAUSE, None);
        loop {
            let error = match attempt() {
                Err(error) if error.may_pass() => error,
                result => return result,
            };
            let is_last = count >= self.settings.attempts
                || count >= FIRST_CONTACT_ATTEMPTS && !self.has_had_reply.load(Ordering::Relaxed)
                || first_failure.get_or_insert_with(Instant::now).elapsed() + pause > RETRY_TIME;
            if is_last || self.outage.get().is_some() {
                return Err(self.outage.get_or_init(|| error).clone());
            }
            clock::pause(pause);
            (count, pause) = (count + 1, PAUSE_MAX.min(pause * 2));
        }
    }

    fn attempt(&self, method: Method, url: &Url, headers: &[(&str, &str)], body: Bytes) -> Result<Reply, S3Error> {
        let endpoint = &url[Position::BeforeHost..Position::AfterPort];
        let mut request =
            Request::builder().method(method.to_str()).uri(&url[Position::BeforePath..]).header("host", endpoint);
        if matches!(method, Method::Put | Method::Post) {
            request = request.header("content-length", body.len());
        }
        let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        let sent = request.body(body).map_err(io::Error::other).and_then(|request| self.http.send(request));
        let reply = Reply(sent.map_err(|error| S3Error::Connection {
            endpoint: endpoint.into(),
            cause: format!("{:#}", anyhow::Error::from(error)),
        })?);
        self.has_had_reply.store(true, Ordering::Relaxed);
        match reply.0.status().as_u16() {
            // The completion of an upload can fail after its status has been sent.
            200..=299 if method != Method::Post || field(reply.text(), "Code").is_none() => Ok(reply),
            300..=399 => Err(S3Error::Redirect),
            401 | 403 => Err(S3Error::Denied { code: error_code(&reply) }),
            status => Err(S3Error::Status { status, code: error_code(&reply) }),
        }
    }

    /// Reads the part of `range` that an object has, and returns the size of the object too.
    pub(super) fn read(&self, key: &str, range: Range<u64>) -> Result<(Vec<u8>, u64), S3Error> {
        let ((bucket, credentials), wanted) = (self.access(), format!("bytes={}-{}", range.start, range.end - 1));
        let reply = match self.send(bucket.get_object(credentials, key), Some(("range", &wanted)), Bytes::new()) {
            Err(error) if error.has_status(416) && range.start == 0 => return Ok((Vec::new(), 0)),
            reply => reply?,
        };
        let length = reply.0.body().len() as u64;
        let found = reply.header("content-range").map_or(Some((0, length)), parse_content_range);
        let is_wanted = |(start, size): &(u64, u64)| *start == range.start && start + length >= range.end.min(*size);
        Ok((reply.0.into_body(), found.filter(is_wanted).ok_or(S3Error::InvalidReply)?.1))
    }

    pub(super) fn put(&self, key: &str, condition: Option<(&str, &str)>, text: String) -> Result<(), S3Error> {
        let (bucket, credentials) = self.access();
        self.send(bucket.put_object(credentials, key), condition, text.into()).map(drop)
    }

    pub(super) fn delete(&self, key: &str) -> Result<(), S3Error> {
        let (bucket, credentials) = self.access();
        unless_missing(self.send(bucket.delete_object(credentials, key), None, Bytes::new())).map(drop)
    }
}

/// Turns the error for a missing object or upload into `None`.
pub(super) fn unless_missing<T>(result: Result<T, S3Error>) -> Result<Option<T>, S3Error> {
    result.map(Some).or_else(|error| if error.has_status(404) { Ok(None) } else { Err(error) })
}

fn error_code(reply: &Reply) -> String {
    let code =
        field(reply.text(), "Code").filter(|code| code.len() <= 64 && code.chars().all(|it| it.is_ascii_alphabetic()));
    code.unwrap_or_else(|| reply.0.status().canonical_reason().unwrap_or("unknown").into())
}

/// The first byte and the size of the object, from `bytes FIRST-LAST/SIZE`.
pub(crate) fn parse_content_range(text: &str) -> Option<(u64, u64)> {
    let (range, size) = text.strip_prefix("bytes ")?.split_once('/')?;
    range.split_once('-')?.0.parse().ok().zip(size.parse().ok())
}

/// The text of the first element `name`, for the replies that `rusty_s3` does not parse.
pub(crate) fn field(xml: &str, name: &str) -> Option<String> {
    let text = xml.split_once(&format!("<{name}>"))?.1.split_once('<')?.0;
    Some(quick_xml::escape::unescape(text).ok()?.into_owned())
}
