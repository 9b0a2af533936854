//! Command errors: the wrong argument, the valid choices, and a spelling suggestion.

use thiserror::Error;

use super::check::ConfigurationError;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;
use shimai_model::names;

/// The kinds of argument that name an object.
const OBJECTS: [(&str, Object<'static>); 6] = [
    ("resource", Object::Resource),
    ("template", Object::Template),
    ("node", Object::Node),
    ("constraint", Object::Constraint),
    ("alert", Object::Alert),
    ("domain", Object::Domain),
];

/// The kinds of argument that select a part of an object or a fencing level. Any other unknown argument is a misspelled keyword.
const PARTS: [&str; 3] = ["recipient", "level", "operation of this resource"];

/// The most choices that a message lists. With more, it only suggests the closest one.
const LISTED_MAX: usize = 12;

/// The reason why a command was refused. `at` is the index of the argument, from 0.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum CommandError {
    /// An argument is not valid at its position.
    #[error("{}", unknown_argument(word, what, allowed))]
    Unknown {
        /// The index of the argument.
        at: usize,
        /// The argument that was not recognized.
        word: String,
        /// The kind of argument that was expected.
        what: &'static str,
        /// The valid choices.
        allowed: Vec<String>,
    },
    /// A required argument is missing.
    #[error("{what} is missing; usage: {usage}")]
    Missing {
        /// The index at which the argument was expected.
        at: usize,
        /// A description of the missing argument.
        what: &'static str,
        /// The command's syntax.
        usage: String,
    },
    /// An extra argument is left over.
    #[error("unexpected argument {word:?}; usage: {usage}")]
    Surplus {
        /// The index of the argument.
        at: usize,
        /// The argument that the command does not take.
        word: String,
        /// The command's syntax.
        usage: String,
    },
    /// A value is invalid.
    #[error("{name} cannot be {value:?}; expected {allowed}")]
    Value {
        /// The index of the argument.
        at: usize,
        /// The name of the option or argument.
        name: String,
        /// The rejected value.
        value: String,
        /// A description of the valid values.
        allowed: String,
    },
    /// A name is already in use.
    #[error("{what} {word:?} already exists")]
    Taken {
        /// The index of the argument.
        at: usize,
        /// The name that is already in use.
        word: String,
        /// The kind of object that has the name.
        what: &'static str,
    },
    /// The argument is recognized, but the command does not apply to it.
    #[error("{word}: {why}")]
    Unfit {
        /// The index of the argument.
        at: usize,
        /// The argument to which the command does not apply.
        word: String,
        /// Why the command does not apply to the argument.
        why: Inapplicable,
    },
    /// The arguments are valid, but the resulting configuration is not.
    #[error(transparent)]
    Fault(#[from] ConfigurationError),
}

/// The reason why a command does not apply to a service or other object.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Inapplicable {
    /// Only primitives have parameters and operations.
    #[error("it is a group or clone, which has only meta attributes; use `resource meta`")]
    NoPrimitive,
    /// Only primitives can be group members.
    #[error("only a primitive resource can be a group member")]
    NotForGroups,
    /// The service is inside this group or clone, and must be taken out first.
    #[error("it is part of {0}")]
    IsIn(String),
    /// The service is not a member of this group.
    #[error("it is not in {0}")]
    IsNotIn(String),
    /// The object is a fence device, which is not placed like a resource.
    #[error("it is a fencing device; use the `stonith` commands")]
    IsDevice,
    /// The object is not a fence device.
    #[error("it is not a fencing device; use the `resource` commands")]
    IsNoDevice,
    /// The service is a clone, which runs on several nodes at once.
    #[error("it is a clone; ban it from a node instead")]
    IsEverywhere,
    /// The service is not a clone.
    #[error("it is not a clone")]
    IsNoClone,
    /// The service is not a group.
    #[error("it is not a group")]
    IsNoGroup,
    /// The command relates an item to itself.
    #[error("it is named twice")]
    IsItself,
    /// The service is not a promotable clone.
    #[error("it is not promotable")]
    IsNotPromotable,
    /// The named object still uses this one.
    #[error("{0} uses it")]
    IsUsedBy(String),
    /// The object is a template, which cannot be started, placed or nested.
    #[error("it is a template; use the `resource template` commands")]
    IsTemplate,
    /// The argument does not apply to templates, for the given reason.
    #[error("{0}")]
    NotForTemplates(&'static str),
    /// A fence device cannot use a template, because the fencing code does not resolve templates.
    #[error("fencing devices cannot use templates; give all parameters to `stonith create`")]
    DeviceFromTemplate,
    /// These resources still use the template.
    #[error("it is used by {}; run `resource delete {}` first", .0.join(", "), .0.join(" "))]
    HasHeirs(Vec<String>),
    /// The operation is inherited from this template.
    #[error("it comes from the template {0}; remove it there, or override it in the resource with enabled=false")]
    IsInherited(String),
    /// The cluster sets this property itself.
    #[error("the cluster sets it automatically")]
    IsFact,
    /// The Pacemaker option has no equivalent in shimai, for the given reason.
    #[error("shimai has no such option, because {0}")]
    HasNoUse(&'static str),
    /// The option requires this other option.
    #[error("it also needs {0}")]
    Needs(&'static str),
}

impl CommandError {
    /// The kind, on which a program can rely.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Unknown { word, what, allowed, .. } => unknown_argument(word, what, allowed).kind,
            Self::Taken { .. } => ErrorKind::Exists,
            Self::Unfit { why: Inapplicable::IsUsedBy(_) | Inapplicable::HasHeirs(_), .. } => ErrorKind::InUse,
            _ => ErrorKind::Invalid,
        }
    }

    /// The index of the wrong or missing argument, from 0. `None` if no single argument is at fault.
    #[must_use]
    pub const fn place(&self) -> Option<usize> {
        match self {
            Self::Unknown { at, .. }
            | Self::Missing { at, .. }
            | Self::Surplus { at, .. }
            | Self::Value { at, .. }
            | Self::Taken { at, .. }
            | Self::Unfit { at, .. } => Some(*at),
            Self::Fault(_) => None,
        }
    }
}

impl From<CommandError> for shimai_model::Error {
    fn from(error: CommandError) -> Self {
        let converted = Self::usage(error.to_string()).with_kind(error.kind());
        match &error {
            CommandError::Unknown { word, what, allowed, .. } => unknown_argument(word, what, allowed),
            CommandError::Missing { usage, .. } | CommandError::Surplus { usage, .. } => {
                let name =
                    usage.split(' ').take_while(|word| word.starts_with(char::is_lowercase) && !word.contains('|'));
                converted.next(name.chain(["--help"]).collect::<Vec<_>>().join(" "))
            }
            _ => converted,
        }
    }
}

/// Builds the error for an argument that is not in `allowed`.
pub(super) fn unknown(at: usize, argument: &str, what: &'static str, allowed: Vec<String>) -> CommandError {
    CommandError::Unknown { at, word: argument.to_owned(), what, allowed }
}

/// Describes an argument that is not in `allowed`, with the closest choice as a suggestion.
fn unknown_argument(word: &str, what: &str, allowed: &[String]) -> shimai_model::Error {
    let is_name = !word.starts_with('-');
    if let Some((_, object)) = OBJECTS.iter().find(|(noun, _)| is_name && *noun == what) {
        return object.unknown(word, allowed);
    }
    let suggestion = match (names::nearest(word, allowed.iter().map(String::as_str)), allowed) {
        (Some(nearest), _) => format!("; did you mean {nearest:?}?"),
        (None, []) => "; none is defined".to_owned(),
        (None, _) if allowed.len() <= LISTED_MAX => format!("; the choices are {}", allowed.join(", ")),
        (None, _) => String::new(),
    };
    let kind = if is_name && PARTS.contains(&what) { ErrorKind::NotFound } else { ErrorKind::Invalid };
    shimai_model::Error::of(kind, format!("{word:?} is not a valid {what}{suggestion}"))
}
