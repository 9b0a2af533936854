//! The entry point of the fuzzer to the private parsers of this module.

use super::header::{Header, StoredDescription, decode_description, encode_description};
use super::names::parse_file_name;
use super::{Location, manifest};

/// Passes `bytes` to each parser of locations, key files, headers and S3 replies. It does no I/O.
///
/// # Panics
/// A value changes when it is written and parsed again.
pub fn fuzz_parsers(bytes: &[u8]) {
    if let Ok(location) = Location::parse(String::from_utf8_lossy(bytes).as_ref().as_ref()) {
        assert_eq!(Location::parse(location.to_string().as_ref()), Ok(location));
    }
    let header = serde_json::from_slice::<Header>(bytes).ok();
    let of_header = || Some(StoredDescription { description: header?.description?, restored_from: None });
    if let Some(description) = decode_description(bytes).or_else(of_header) {
        assert_eq!(decode_description(&encode_description(&description)), Some(description));
    }
    let _ = (manifest::read_headers(&mut &*bytes), manifest::read_index(&mut &*bytes));
    let _ = parse_file_name(&String::from_utf8_lossy(bytes));
    #[cfg(feature = "full")]
    fuzz_keys_and_s3(bytes);
}

/// Reads `bytes` as a qcow2 image that `volume create --from` has got.
///
/// # Panics
/// A hole of the image does not read as zeroes.
pub fn fuzz_imported_image(bytes: &[u8]) {
    super::import::fuzz_qcow2(bytes);
}

#[cfg(feature = "full")]
fn fuzz_keys_and_s3(bytes: &[u8]) {
    use super::encryption::{Identities, parse_recipient};
    use super::s3::client::parse_content_range;
    use super::s3::settings::{Settings, parse_profiles};
    use super::s3::xml::{field, parse_page};

    let Ok(text) = super::key_file::text_of(&shimai_model::encoding::decode(bytes)) else { return };
    let mut profiles = std::collections::BTreeMap::new();
    let _ = parse_profiles(&text, &mut profiles).and_then(|()| Settings::resolve("bucket", profiles, &|_| None));
    let _ = (Identities::parse(&text), parse_recipient(&text), field(&text, "Code"), parse_content_range(&text));
    let _ = parse_page(&text, 0);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutated_samples_cause_no_panic_and_no_unstable_value() {
        let samples: [&[u8]; 5] = [
            "s3://bucket/a//ü b/".as_bytes(),
            b"[default]\naws_access_key_id='a' # b\naws_secret_access_key: c\nendpoint_url=http://[::1]:1/\naddressing_style=virtual",
            b"bytes 0-1/2<Code>a&amp;&#9;</Code>",
            br#"{"label":{"bytes":1,"checkpoint":1,"volumes":1},"file_bytes":1,"description":{"name":"a","copies":2}}"#,
            b"shmd\0\0\0\x02\x29\x7b\xd0\xaa{}",
        ];
        let mut random = fastrand::Rng::with_seed(1);
        for sample in samples.iter().cycle().take(10_000) {
            let mut bytes = sample.to_vec();
            for _ in 0..random.usize(1..4) {
                let byte = if random.bool() { random.u8(..) } else { sample[random.usize(..sample.len())] };
                let at = random.usize(..bytes.len());
                bytes.splice(at..at + random.usize(..2), random.bool().then_some(byte));
            }
            fuzz_parsers(&bytes);
        }
    }
}
