//! Sends S3 requests, and repeats them after errors that may pass.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use base64::Engine as _;
use bytes::Bytes;
use hyper::{Method, Request, Response};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use shimai_io::clock;

use super::credentials::{Credentials, Source};
use super::error::{S3Error, unless_missing};
use super::settings::Settings;
use super::signature;
use super::xml::{field, parse_page, time_before};
use crate::activity;
use crate::store::{ABANDONED_SECONDS, Expiry, StoredFile};

const PAUSE_MAX: Duration = Duration::from_secs(30);
/// No attempt begins later than this after the first failure.
const RETRY_TIME: Duration = Duration::from_secs(150);
/// The attempts until the endpoint has replied once. A wrong address should not take minutes to report.
const FIRST_CONTACT_ATTEMPTS: u32 = 5;

/// Sends one request to the endpoint.
pub(super) type Transport = Box<dyn Fn(Request<Bytes>) -> io::Result<Response<Vec<u8>>> + Send + Sync>;
/// Reads the credentials again.
pub(super) type Renewal = Box<dyn Fn() -> anyhow::Result<Credentials> + Send + Sync>;

/// A request before its signature.
pub(super) struct Call<'a> {
    pub(super) method: Method,
    /// It is empty for the bucket.
    pub(super) key: &'a str,
    pub(super) query: BTreeMap<&'static str, String>,
    pub(super) headers: BTreeMap<&'static str, String>,
    pub(super) body: Bytes,
    is_optional: bool,
}

impl<'a> Call<'a> {
    pub(super) const fn new(method: Method, key: &'a str) -> Self {
        Self { method, key, query: BTreeMap::new(), headers: BTreeMap::new(), body: Bytes::new(), is_optional: false }
    }

    pub(super) fn query(mut self, name: &'static str, value: &str) -> Self {
        self.query.insert(name, value.into());
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: &str) -> Self {
        self.headers.insert(name, value.into());
        self
    }

    pub(super) fn body(self, body: Vec<u8>) -> Self {
        let call = Self { body: body.into(), ..self };
        if call.method != Method::PUT {
            return call;
        }
        // The signature does not cover a large body, but it covers this digest. Object Lock requires it too.
        let digest = base64::engine::general_purpose::STANDARD.encode(Md5::digest(&call.body));
        call.header("content-md5", &digest)
    }

    /// Marks a request that a backup does not need. It gets few attempts, and its failure does not affect other requests.
    pub(super) fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }
}

/// A successful reply.
pub(super) struct Reply(Response<Vec<u8>>);

impl Reply {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.0.headers().get(name)?.to_str().ok()
    }

    pub(super) fn text(&self) -> &str {
        std::str::from_utf8(self.0.body()).unwrap_or_default()
    }

    /// The server's time, in Unix seconds. It has accepted the signature, so this node's time is close to it.
    fn now(&self) -> u64 {
        self.header("date").and_then(parse_date).unwrap_or_else(|| clock::time_of_day().as_secs())
    }

    /// The text that sorts after the ISO 8601 times of abandoned uploads.
    pub(super) fn old_before(&self) -> String {
        time_before(self.now(), ABANDONED_SECONDS)
    }
}

/// The client of one bucket.
pub(super) struct Client {
    pub(super) settings: Settings,
    transport: Transport,
    credentials: Mutex<Credentials>,
    renewal: Renewal,
    has_had_reply: AtomicBool,
    has_had_success: AtomicBool,
    /// The error that has outlasted all attempts. Later requests fail with it at once, except for one attempt to clean up.
    outage: OnceLock<S3Error>,
}

impl Client {
    pub(super) fn new(settings: Settings, transport: Transport, renewal: Renewal) -> anyhow::Result<Self> {
        let credentials = Mutex::new(settings.credentials.load()?);
        let outage = OnceLock::new();
        let (has_had_reply, has_had_success) = Default::default();
        Ok(Self { settings, transport, credentials, renewal, has_had_reply, has_had_success, outage })
    }

    pub(super) fn send(&self, call: &Call<'_>) -> Result<Reply, S3Error> {
        match self.outage.get() {
            Some(_) if call.method == Method::DELETE => self.attempt(call),
            Some(error) => Err(error.clone()),
            None => self.retry(call),
        }
    }

    fn retry(&self, call: &Call<'_>) -> Result<Reply, S3Error> {
        let mut count = 1;
        let mut pause = self.settings.first_pause;
        let mut first_failure = None;
        // The program that renews the token may be late.
        let awaits_token = self.has_had_success.load(Ordering::Relaxed) && self.can_renew();
        loop {
            let error = match self.attempt(call) {
                Err(error) if error.may_pass() || awaits_token && matches!(error, S3Error::Expired) => error,
                result => return result,
            };
            let is_last = count >= self.settings.attempts
                || count >= FIRST_CONTACT_ATTEMPTS && (call.is_optional || !self.has_had_reply.load(Ordering::Relaxed))
                || first_failure.get_or_insert_with(Instant::now).elapsed() + pause > RETRY_TIME;
            if is_last || self.outage.get().is_some() {
                return Err(if call.is_optional { error } else { self.outage.get_or_init(|| error).clone() });
            }
            clock::pause(pause);
            (count, pause) = (count + 1, PAUSE_MAX.min(pause * 2));
        }
    }

    const fn can_renew(&self) -> bool {
        !matches!(self.settings.credentials, Source::Variables(_))
    }

    /// Sends a request, and once more if it is refused and there are new credentials.
    fn attempt(&self, call: &Call<'_>) -> Result<Reply, S3Error> {
        let used = self.credentials.lock().clone();
        let error = match self.exchange(call, &used) {
            Err(error) if error.may_be_of_credentials() && self.can_renew() => error,
            result => return result,
        };
        let mut current = self.credentials.lock();
        // Another thread may have renewed them.
        if *current == used {
            match (self.renewal)() {
                Ok(renewed) => *current = renewed,
                Err(cause) if used.token.is_some() => return Err(S3Error::Renewal { cause: format!("{cause:#}") }),
                Err(_) => {}
            }
        }
        let renewed = current.clone();
        drop(current);
        if renewed == used { Err(error) } else { self.exchange(call, &renewed) }
    }

    fn exchange(&self, call: &Call<'_>, credentials: &Credentials) -> Result<Reply, S3Error> {
        let Settings { url, region, .. } = &self.settings;
        let request = signature::sign(call, url, region, credentials, clock::time_of_day().as_secs());
        let reply = Reply(request.and_then(&self.transport).map_err(|error| S3Error::Connection {
            endpoint: url.authority().into(),
            cause: format!("{:#}", anyhow::Error::from(error)),
        })?);
        self.has_had_reply.store(true, Ordering::Relaxed);
        // The completion of an upload can fail after its status has been sent.
        if !reply.0.status().is_success() || call.method == Method::POST && field(reply.text(), "Code").is_some() {
            return Err(S3Error::of_reply(reply.0.status().as_u16(), error_code(&reply)));
        }
        self.has_had_success.store(true, Ordering::Relaxed);
        activity::record();
        Ok(reply)
    }

    /// Lists the keys that begin with `prefix`, without it. With a `delimiter`, each key ends after the first one.
    pub(super) fn list(&self, prefix: &str, delimiter: Option<&str>) -> Result<BTreeMap<String, StoredFile>, S3Error> {
        let mut call = Call::new(Method::GET, "").query("list-type", "2").query("prefix", prefix);
        call.query.extend(delimiter.map(|it| ("delimiter", it.into())));
        let mut found = BTreeMap::new();
        let mut tokens = BTreeSet::new();
        loop {
            let reply = self.send(&call)?;
            let page = parse_page(reply.text(), reply.now()).ok_or(S3Error::InvalidReply)?;
            for (key, file) in page.entries {
                found.insert(key.strip_prefix(prefix).ok_or(S3Error::InvalidReply)?.to_owned(), file);
            }
            let Some(token) = page.next else { return Ok(found) };
            call = call.query("continuation-token", &token);
            if !tokens.insert(token) {
                return Err(S3Error::InvalidReply);
            }
        }
    }

    /// Reads the part of `range` that an object has, and returns the size of the object too.
    pub(super) fn read(&self, key: &str, range: Range<u64>) -> Result<(Vec<u8>, u64), S3Error> {
        let call = Call::new(Method::GET, key).header("range", &format!("bytes={}-{}", range.start, range.end - 1));
        let reply = match self.send(&call) {
            Err(S3Error::Status { status: 416, .. }) if range.start == 0 => return Ok((Vec::new(), 0)),
            reply => reply?,
        };
        let length = reply.0.body().len() as u64;
        // The page of a gateway has no ETag.
        let whole = reply.header("etag").map(|_| (0, length));
        let found = reply.header("content-range").map_or(whole, parse_content_range);
        let is_wanted = |(start, size): &(u64, u64)| *start == range.start && start + length >= range.end.min(*size);
        Ok((reply.0.into_body(), found.filter(is_wanted).ok_or(S3Error::InvalidReply)?.1))
    }

    /// When a lifecycle rule deletes an object, if the server announces it.
    pub(super) fn expiry(&self, key: &str) -> Result<Option<Expiry>, S3Error> {
        let reply = self.send(&Call::new(Method::HEAD, key))?;
        let amazon =
            reply.header("x-amz-expiration").and_then(|it| it.split_once("expiry-date=\"")?.1.split('"').next());
        let written = reply.header("last-modified").and_then(parse_date).unwrap_or_else(|| reply.now());
        let at = amazon.or_else(|| reply.header("x-goog-expiration")).and_then(parse_date);
        Ok(at.map(|at| Expiry { at, is_half_over: reply.now() >= written.midpoint(at) }))
    }

    /// A request that creates an object or an upload, with the headers of the settings.
    pub(super) fn creation<'a>(&self, method: Method, key: &'a str, is_image: bool) -> Call<'a> {
        let class = self.settings.storage_class.clone().filter(|_| is_image).map(|it| ("x-amz-storage-class", it));
        Call { headers: self.settings.encryption.iter().cloned().chain(class).collect(), ..Call::new(method, key) }
    }

    /// Creates an object whose key no other writer uses.
    pub(super) fn put(&self, key: &str, is_image: bool, body: Vec<u8>) -> Result<(), S3Error> {
        let call = self.creation(Method::PUT, key, is_image).body(body);
        self.settle_write(self.send(&call).map(drop), key, call.body.len() as u64)
    }

    /// Creates an empty object without which the command can continue.
    pub(super) fn put_marker(&self, key: &str) -> Result<(), S3Error> {
        self.send(&self.creation(Method::PUT, key, false).body(Vec::new()).optional()).map(drop)
    }

    /// A write whose reply was lost can fail when it is repeated, so only the listing shows the outcome of a failed one.
    pub(super) fn settle_write(&self, sent: Result<(), S3Error>, key: &str, bytes: u64) -> Result<(), S3Error> {
        let is_stored =
            || self.list(key, None).is_ok_and(|found| found.get("").is_some_and(|it| it.bytes == Some(bytes)));
        sent.or_else(|error| if is_stored() { Ok(()) } else { Err(error) })
    }

    pub(super) fn delete(&self, key: &str) -> Result<(), S3Error> {
        unless_missing(self.send(&Call::new(Method::DELETE, key).optional())).map(drop)
    }
}

fn parse_date(text: &str) -> Option<u64> {
    Some(httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs())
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
