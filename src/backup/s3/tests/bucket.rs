//! A bucket in memory, without conditional writes. Like MinIO, it lists an upload only by its whole key.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use hyper::{Request, Response};
use shimai_io::date::date;

pub(super) const DAY: u64 = 24 * 3600;

#[derive(Clone)]
pub(super) struct Object {
    pub(super) data: Bytes,
    pub(super) written: u64,
    pub(super) is_archived: bool,
}

#[derive(Clone, Default)]
pub(super) struct Bucket {
    pub(super) objects: BTreeMap<String, Object>,
    /// For each key, whether it goes to the archive, and its parts.
    pub(super) uploads: BTreeMap<String, (bool, BTreeMap<u16, Bytes>)>,
    pub(super) now: u64,
    pub(super) page_keys: Option<usize>,
    pub(super) is_write_once: bool,
    pub(super) needs_encryption: bool,
    pub(super) lifetime: Option<u64>,
    pub(super) requests: usize,
    pub(super) bytes_sent: usize,
}

pub(super) fn refusal(status: u16, code: &str) -> Response<Vec<u8>> {
    Response::builder().status(status).body(format!("<Error><Code>{code}</Code></Error>").into()).unwrap()
}

fn http_date(seconds: u64) -> String {
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs(seconds))
}

impl Bucket {
    pub(super) fn serve(&mut self, request: &Request<Bytes>) -> Response<Vec<u8>> {
        self.requests += 1;
        self.objects.retain(|_, it| self.lifetime.is_none_or(|lifetime| it.written + lifetime > self.now));
        let key = request.uri().path().strip_prefix("/vault/").unwrap();
        let query: BTreeMap<_, _> =
            url::form_urlencoded::parse(request.uri().query().unwrap_or("").as_bytes()).into_owned().collect();
        let header = |name: &str| request.headers().get(name).map(|it| it.to_str().unwrap());
        assert!(header("if-match").or(header("if-none-match")).is_none());
        let is_archived = header("x-amz-storage-class") == Some("GLACIER");
        let mut reply = Response::builder().header("date", http_date(self.now)).header("etag", "e");
        let mut body = Vec::new();
        match (request.method().as_str(), query.contains_key("uploadId")) {
            (_, true) if !self.uploads.contains_key(key) => return refusal(404, "NoSuchUpload"),
            ("PUT", true) => {
                _ = self
                    .uploads
                    .get_mut(key)
                    .unwrap()
                    .1
                    .insert(query["partNumber"].parse().unwrap(), request.body().clone())
            }
            ("POST", true) => {
                let (is_archived, parts) = self.uploads.remove(key).unwrap();
                self.put(key, Vec::from_iter(parts.into_values()).concat().into(), is_archived);
                body = "<ETag>e</ETag>".into();
            }
            ("DELETE", true) => _ = self.uploads.remove(key),
            ("PUT" | "DELETE", _) if self.is_write_once && self.objects.contains_key(key) => {
                return refusal(409, "ObjectLockedByBucketPolicy");
            }
            ("PUT" | "POST", _) if self.needs_encryption && header("x-amz-server-side-encryption").is_none() => {
                return refusal(403, "AccessDenied");
            }
            ("POST", _) => {
                self.uploads.insert(key.into(), (is_archived, BTreeMap::new()));
                body = "<UploadId>1</UploadId>".into();
            }
            ("PUT", _) => self.put(key, request.body().clone(), is_archived),
            ("DELETE", _) => _ = self.objects.remove(key),
            _ if key.is_empty() => body = self.list(&query).into(),
            _ if !self.objects.contains_key(key) => return refusal(404, "NoSuchKey"),
            ("HEAD", _) => {
                let written = self.objects[key].written;
                let rule =
                    self.lifetime.map(|it| format!("expiry-date=\"{}\", rule-id=\"old\"", http_date(written + it)));
                reply = reply
                    .header("last-modified", http_date(written))
                    .header("x-amz-expiration", rule.unwrap_or_default());
            }
            _ if self.objects[key].is_archived => return refusal(403, "InvalidObjectState"),
            _ => {
                let data = &self.objects[key].data;
                let (first, last) = header("range").unwrap()[6..].split_once('-').unwrap();
                body = data[first.parse().unwrap()..data.len().min(last.parse::<usize>().unwrap() + 1)].to_vec();
                reply = reply.header("content-range", format!("bytes {first}-{last}/{}", data.len()));
            }
        }
        self.bytes_sent += body.len();
        reply.body(body).unwrap()
    }

    pub(super) fn put(&mut self, key: &str, data: Bytes, is_archived: bool) {
        self.objects.insert(key.into(), Object { data, written: self.now, is_archived });
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let prefix = &query["prefix"];
        if query.contains_key("uploads") {
            let upload =
                self.uploads.get(prefix).map(|_| format!("<Upload><Key>{prefix}</Key><UploadId>1</UploadId></Upload>"));
            return upload.unwrap_or_default();
        }
        let entries = self.objects.iter().filter_map(|(key, Object { data, written, .. })| {
            if let Some(slash) = key.strip_prefix(prefix)?.find('/').filter(|_| query.contains_key("delimiter")) {
                let key = &key[..=prefix.len() + slash];
                return Some((key, format!("<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>")));
            }
            let size = data.len();
            let time = date(*written).replacen(' ', "T", 1);
            let fields = format!("<Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified>");
            Some((key.as_str(), format!("<Contents>{fields}</Contents>")))
        });
        let after = query.get("continuation-token").map_or("", String::as_str);
        let entries = BTreeMap::from_iter(entries.filter(|it| it.0 > after));
        let limit = self.page_keys.unwrap_or(1000);
        let next = entries.keys().nth(limit - 1).copied().unwrap_or_default();
        let page: String = entries.into_values().take(limit).collect();
        format!("<ListBucketResult>{page}<NextContinuationToken>{next}</NextContinuationToken></ListBucketResult>")
    }
}
