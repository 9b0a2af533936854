//! The entry point of the fuzzer to the private parsers of this module.

use std::collections::BTreeMap;

use super::encryption::{Identities, parse_recipient};
use super::header::{Header, decode_description, encode_description};
use super::s3::client::{field, parse_content_range};
use super::s3::settings::{Settings, parse_profiles};
use super::{Location, key_file};

/// Passes `bytes` to each parser of locations, key files, headers and S3 replies. It does no I/O.
///
/// # Panics
/// A value changes when it is written and parsed again.
pub fn fuzz_parsers(bytes: &[u8]) {
    let (text, mut profiles) = (key_file::decode(bytes), BTreeMap::new());
    if let Ok(location) = Location::parse(text.as_ref()) {
        assert_eq!(Location::parse(location.to_string().as_ref()), Ok(location));
    }
    let header = serde_json::from_slice::<Header>(bytes).ok();
    if let Some(description) = decode_description(bytes).or_else(|| header?.description) {
        assert_eq!(decode_description(&encode_description(&description)), Some(description));
    }
    let _ = parse_profiles(&text, &mut profiles).and_then(|()| Settings::resolve("bucket", profiles, &|_| None));
    let _ = (Identities::parse(&text), parse_recipient(&text), field(&text, "Code"), parse_content_range(&text));
    let _ = rusty_s3::actions::ListObjectsV2::parse_response(&text);
}
