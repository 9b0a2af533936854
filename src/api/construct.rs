//! Lets other crates construct the structs of this one, which are `#[non_exhaustive]` and so have no literal there.

/// Constructs a non-exhaustive struct like a literal, such as `build!(GrowVolume { volume, size: 1 << 30 })`.
///
/// The other fields have their defaults, or the values of a `..base` at the end.
#[macro_export]
macro_rules! build {
    ($($name:ident)::+ { $($field:ident $(: $value:expr)?),+ $(,)? }) => {
        $crate::build!($($name)::+ { $($field $(: $value)?,)+ ..<$($name)::+>::default() })
    };
    ($($name:ident)::+ { $($field:ident $(: $value:expr)?,)+ ..$base:expr }) => {{
        let mut built: $($name)::+ = $base;
        $(built.$field = $crate::build!(@value $field $($value)?);)+
        built
    }};
    (@value $field:ident) => { $field };
    (@value $field:ident $value:expr) => { $value };
}
