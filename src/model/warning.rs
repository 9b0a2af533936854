//! The classes of the warnings that a changing command prints as text.
//!
//! A warning is no protection. What means a loss, a leak or an ended program is a refusal until an option accepts it, so
//! [`warning!`](crate::warning!) makes its author say why the command may go on.
//!
//! Not here: the warnings of the storage API, which are values, and whose class refuses the request (`shimai_api::Harm`).

/// Why a command may go on despite a warning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// A loss, a leak or an ended program. Without the option that accepts it, the command has refused.
    Accepted,
    /// The purpose of the command includes it, as when a loaded file replaces a setting.
    Requested,
    /// The state exists without the command, which makes it no worse.
    Existing,
    /// It costs availability, space or time, or a later step may fail with an error of its own.
    Cost,
    /// A part of the request has no effect, or none yet.
    NoEffect,
}

/// Formats a warning of a [`Class`], such as `warning!(Cost, "WARNING: {node} has no watchdog")`.
#[macro_export]
macro_rules! warning {
    ($class:ident, $($format:tt)+) => {{
        let _ = $crate::warning::Class::$class;
        format!($($format)+)
    }};
}
