//! Signs a request with AWS Signature Version 4. The signature is in a header, because servers log URLs.

use std::io;

use bytes::Bytes;
use hmac::{Hmac, KeyInit, Mac};
use hyper::{Method, Request};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use sha2::{Digest, Sha256};
use shimai_io::date::date;
use url::Url;

use super::client::Call;
use super::credentials::Credentials;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const ESCAPED_IN_PATH: &AsciiSet = &ESCAPED.remove(b'/');
/// A larger body with a signed `Content-MD5` is not hashed a second time.
const HASHED_BYTES_MAX: usize = 64 << 10;

/// Builds the request to the bucket at `url`. `now` is in Unix seconds.
pub(super) fn sign(
    call: &Call<'_>,
    url: &Url,
    region: &str,
    credentials: &Credentials,
    now: u64,
) -> io::Result<Request<Bytes>> {
    let digits: String = date(now).chars().filter(char::is_ascii_digit).collect();
    let (day, time_of_day) = digits.split_at(8);
    let time = format!("{day}T{time_of_day}Z");
    let scope = [day, region, "s3", "aws4_request"];
    let is_hashed = call.body.len() <= HASHED_BYTES_MAX || !call.headers.contains_key("content-md5");
    let payload = if is_hashed { hex::encode(Sha256::digest(&call.body)) } else { "UNSIGNED-PAYLOAD".into() };

    let mut headers = call.headers.clone();
    headers.extend([
        ("host", url.authority().into()),
        ("x-amz-content-sha256", payload.clone()),
        ("x-amz-date", time.clone()),
    ]);
    headers.extend(credentials.token.clone().map(|token| ("x-amz-security-token", token)));
    let names = Vec::from_iter(headers.keys().copied()).join(";");
    let lines: String = headers.iter().flat_map(|(name, value)| [*name, ":", value, "\n"]).collect();
    let path = format!("{}{}", url.path(), utf8_percent_encode(call.key, ESCAPED_IN_PATH));
    let pairs = call.query.iter().map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, ESCAPED)));
    let query = Vec::from_iter(pairs).join("&");

    let canonical = [call.method.as_str(), &path, &query, &lines, &names, &payload].join("\n");
    let text = [ALGORITHM, &time, &scope.join("/"), &hex::encode(Sha256::digest(canonical))].join("\n");
    let key = scope.iter().fold(format!("AWS4{}", credentials.secret).into_bytes(), |key, part| hmac(&key, part));
    let signature = hex::encode(hmac(&key, &text));
    let scope = scope.join("/");
    let fields = format!("Credential={}/{scope},SignedHeaders={names},Signature={signature}", credentials.key);
    headers.insert("authorization", [ALGORITHM, &fields].join(" "));
    if matches!(call.method, Method::PUT | Method::POST) {
        headers.insert("content-length", call.body.len().to_string());
    }
    let request =
        Request::builder().method(&call.method).uri(if query.is_empty() { path } else { path + "?" + &query });
    let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
    request.body(call.body.clone()).map_err(io::Error::other)
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes a key of any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_matches_the_example_of_aws() {
        let key = "AKIAIOSFODNN7EXAMPLE".into();
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY".into();
        let call = Call::new(Method::GET, "test.txt").header("range", "bytes=0-9");
        let url = "https://examplebucket.s3.amazonaws.com/".parse().unwrap();
        let request = sign(&call, &url, "us-east-1", &Credentials { key, secret, token: None }, 1_369_353_600).unwrap();
        let signed = request.headers()["authorization"].to_str().unwrap();
        assert!(signed.ends_with("=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"), "{signed}");
        assert_eq!(request.uri(), "/test.txt");
    }
}
