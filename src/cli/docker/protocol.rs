//! The calls of Docker's protocol for volume plugins, which Podman uses too. Each is a POST with a JSON body.

use std::collections::BTreeMap;

use crate::storage::output::in_backticks;
use serde::Deserialize;
use shimai_api::{ApiError, ErrorKind};

use super::names::Name;
use crate::language::translated;

/// The path of the call that asks whether a volume exists.
pub(super) const GET_PATH: &str = "/VolumeDriver.Get";

/// A call of a container engine. The `id` is the same in a `Mount` and its `Unmount`.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Call {
    Activate,
    Capabilities,
    List,
    Create { name: Name, options: BTreeMap<String, String> },
    Remove { name: Name },
    Get { name: Name },
    Path { name: Name },
    Mount { name: Name, id: String },
    Unmount { name: Name, id: String },
}

/// The fields of all calls. Go encodes an empty map as `null`.
#[derive(Deserialize)]
struct Fields {
    #[serde(rename = "Name")]
    name: String,
    #[serde(rename = "Opts")]
    options: Option<BTreeMap<String, String>>,
    #[serde(rename = "ID")]
    id: Option<String>,
}

impl Call {
    pub(super) fn parse(path: &str, body: &[u8]) -> Result<Self, ApiError> {
        let fields = || {
            serde_json::from_slice::<Fields>(body)
                .map_err(|error| ApiError::new(ErrorKind::Invalid, format!("cannot decode the request: {error}")))
        };
        let name = || Name::parse(&fields()?.name);
        let id = || fields().map(|it| it.id.unwrap_or_default());
        Ok(match path {
            "/Plugin.Activate" => Self::Activate,
            "/VolumeDriver.Capabilities" => Self::Capabilities,
            "/VolumeDriver.List" => Self::List,
            "/VolumeDriver.Create" => Self::Create { name: name()?, options: fields()?.options.unwrap_or_default() },
            "/VolumeDriver.Remove" => Self::Remove { name: name()? },
            GET_PATH => {
                // No volume has an invalid name.
                let name = Name::parse(&fields()?.name);
                Self::Get { name: name.map_err(|error| ApiError::new(ErrorKind::NotFound, error.message))? }
            }
            "/VolumeDriver.Path" => Self::Path { name: name()? },
            "/VolumeDriver.Mount" => Self::Mount { name: name()?, id: id()? },
            "/VolumeDriver.Unmount" => Self::Unmount { name: name()?, id: id()? },
            _ => {
                let message = format!("the volume plugin has no call {path:?}");
                return Err(ApiError::new(ErrorKind::Unsupported, message));
            }
        })
    }
}

/// An error as one line, which the engine shows to its user.
pub(super) fn describe_error(error: &ApiError) -> String {
    let message = translated(&error.message).trim_end().replace('\n', "; ");
    match &error.next {
        Some(next) => format!("{message} (next: {})", in_backticks(next)),
        None => message,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    #[test]
    fn bodies_of_both_engines_are_understood() {
        let name = || Name::parse("a.b").unwrap();
        for (path, body, expected) in [
            ("/Plugin.Activate", "", Call::Activate),
            ("/VolumeDriver.List", "{}\n", Call::List),
            (
                "/VolumeDriver.Create",
                r#"{"Name":"a.b","Opts":null}"#,
                Call::Create { name: name(), options: [].into() },
            ),
            (
                "/VolumeDriver.Mount",
                r#"{"Name":"a.b","ID":"7","Later":1}"#,
                Call::Mount { name: name(), id: "7".into() },
            ),
        ] {
            assert_eq!(Call::parse(path, body.as_bytes()), Ok(expected));
        }
    }

    #[test]
    fn malformed_call_is_refused_with_its_cause() {
        for (path, body, expected) in [
            ("/VolumeDriver.Get", "{}", "missing field `Name`"),
            ("/VolumeDriver.Create", r#"{"Name":"a","Opts":{"size":1}}"#, "expected a string"),
            ("/VolumeDriver.Mount", r#"{"Name":"../a"}"#, "invalid volume name"),
            ("/NetworkDriver.Join", "{}", "has no call"),
        ] {
            let error = Call::parse(path, body.as_bytes()).unwrap_err();
            assert!(error.message.contains(expected), "{error}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn accepted_name_is_one_visible_file_name(text in "[a1./_ \\x00é-]{0,5}") {
            let body = json!({ "Name": text }).to_string();
            if let Ok(Call::Get { name }) = Call::parse("/VolumeDriver.Get", body.as_bytes()) {
                prop_assert_eq!(std::path::Path::new(name.as_str()).file_name(), Some(text.as_ref()));
                prop_assert!(!text.starts_with(['.', '-']) && !text.contains('\0'));
            }
        }
    }
}
