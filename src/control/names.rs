//! Serializes states and verbs as their names.
//!
//! Use it as `#[serde(with = "names")]`. This keeps serde out of the `model` crate.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serializer};
use shimai_model::state::{ConnectionState, DiskState, Role};

/// An enum whose values each have a unique name.
pub(super) trait Named: Copy + 'static {
    /// The name of the type, for error messages.
    const WHAT: &'static str;

    /// Every value.
    fn all() -> &'static [Self];

    /// The name on the wire.
    fn name(self) -> &'static str;
}

macro_rules! named_states {
    ($($type:ident $what:literal;)+) => {
        $(impl Named for $type {
            const WHAT: &'static str = $what;

            fn all() -> &'static [Self] { Self::ALL }

            fn name(self) -> &'static str { $type::name(self) }
        })+
    };
}

named_states! {
    Role "role";
    DiskState "disk state";
    ConnectionState "connection state";
}

/// Serializes a value as its name.
pub(super) fn serialize<T: Named, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(value.name())
}

/// Deserializes a value from its name, which must match exactly.
pub(super) fn deserialize<'de, T: Named, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    let name = String::deserialize(deserializer)?;
    T::all()
        .iter()
        .copied()
        .find(|value| value.name() == name)
        .ok_or_else(|| D::Error::custom(format_args!("{name:?} is not a valid {}", T::WHAT)))
}
