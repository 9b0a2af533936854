//! Tests of the parsers of requests.

use proptest::collection::btree_map;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tonic::Code;

use super::*;
use crate::names::{catalog_name, parse_snapshot_handle};
use crate::proto::csi::CapacityRange;

const NAMES: &str = "all|(csi--)?[a-z0-9_-]{0,70}|[a./@]{0,6}|(?s:.{0,130})";
const KEYS: &str = "copies|pool|quorum|fence-peer|csi[.]storage[.]k8s[.]io/(pvc/name|fstype|x)|.{0,300}";

fn sizes() -> impl Strategy<Value = i64> {
    prop_oneof![Just(0), Just(i64::MAX), -1..20_000_i64, 0..1_i64 << 51]
}

#[test]
fn stored_forms_of_names_and_parameters_do_not_change() {
    let claim = "pvc-0b5d2a3e-6c1f-4d0a-9a57-3f1c2b7e8d90";
    assert_eq!(catalog_name(claim), claim);
    assert_eq!(catalog_name("db[0]"), "csi--db0-f8fb9985507e5ae6ed6c826483717c38");
    let given = [("copies", "3"), ("quorum", "all"), ("csi.storage.k8s.io/pvc/name", "db")];
    let parameters = Parameters::parse(&given.map(|(name, value)| (name.into(), value.into())).into()).unwrap();
    assert_eq!(parameters.canonical(), r#"[3,null,{"quorum":"all"}]"#);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn different_names_get_different_valid_handles(first in NAMES, second in NAMES) {
        let one = catalog_name(&first);
        let other = catalog_name(&second);
        prop_assert_eq!(one == other, first == second);
        // A caller may choose the hashed form of another name.
        prop_assert_eq!(catalog_name(&one) == one, first == one);
        let handle = format!("{one}@{other}");
        prop_assert!(handle.len() <= NAME_BYTES_MAX);
        prop_assert_eq!(parse_snapshot_handle(&handle), Some((one.as_str(), other.as_str())));
    }

    #[test]
    fn accepted_names_are_safe_in_paths_and_labels(text in NAMES) {
        prop_assert!(!volume(&text).is_ok_and(|name| name.is_empty() || name.contains(['/', '.', '@', '\0'])));
        prop_assert!(!printable_name(&text).is_ok_and(|name| name.contains(char::is_control)));
    }

    #[test]
    fn parameters_take_effect_or_are_refused_briefly(given in btree_map(KEYS, "[0-6]|[a-z]{0,4}|.{0,300}", 0..3)) {
        match Parameters::parse(&given) {
            Ok(parsed) => {
                prop_assert!((1..=5).contains(&parsed.copies()));
                let copies = parsed.copies().to_string();
                let options = parsed.options();
                for (name, value) in &given {
                    let effect = match name.as_str() {
                        "copies" => Some(&copies),
                        "pool" => parsed.pool.as_ref(),
                        "quorum" => options.get(name),
                        "csi.storage.k8s.io/fstype" => continue,
                        _ => parsed.labels.get(name),
                    };
                    prop_assert_eq!(effect, Some(value));
                }
            }
            Err(error) => prop_assert!(error.code() == Code::InvalidArgument && error.message().len() < 2000),
        }
    }

    #[test]
    fn size_is_chosen_exactly_if_one_fits(required_bytes in sizes(), limit_bytes in sizes(), least in 1..9000_u64) {
        let range = SizeRange::parse(Some(CapacityRange { required_bytes, limit_bytes }));
        let limit = if limit_bytes == 0 { 1 << 50 } else { limit_bytes.min(1 << 50) };
        let fits = |size: i64| size % 4096 == 0 && (required_bytes.max(signed(least))..=limit).contains(&size);
        match range.and_then(|range| range.choose(least, 1 << 30)).map(signed) {
            Ok(size) => prop_assert!(fits(size) && (required_bytes == 0 || !fits(size - 4096))),
            Err(_) => prop_assert!(required_bytes < 0 || !fits(limit / 4096 * 4096)),
        }
    }
}
