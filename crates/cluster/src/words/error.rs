//! Why words are not followed: which one, what could stand there, and what was probably meant.

use std::fmt;

use thiserror::Error;

use super::check::Fault;
use shimai_model::names;

/// Names that are listed in a message; more are only searched for the nearest.
const LISTED_MAX: usize = 12;

/// Why nothing has changed. `at` is the place of the word, from 0.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum WordError {
    /// A word that means nothing there.
    #[error("{word:?} is not a valid {what}{}", Advice { nearest, allowed })]
    Unknown {
        /// Its place.
        at: usize,
        /// The word.
        word: String,
        /// What was looked for.
        what: &'static str,
        /// What was probably meant.
        nearest: Option<String>,
        /// What could stand there.
        allowed: Vec<String>,
    },
    /// The words end too early.
    #[error("{what} is missing; usage: {usage}")]
    Missing {
        /// Where it would stand.
        at: usize,
        /// What is missing.
        what: &'static str,
        /// The grammar.
        usage: String,
    },
    /// A word too many.
    #[error("unexpected argument {word:?}; usage: {usage}")]
    Surplus {
        /// Its place.
        at: usize,
        /// The word.
        word: String,
        /// The grammar.
        usage: String,
    },
    /// A value that is none.
    #[error("{name} cannot be {value:?}; expected {allowed}")]
    Value {
        /// Its place.
        at: usize,
        /// What it is the value of.
        name: String,
        /// The value.
        value: String,
        /// What it can be.
        allowed: String,
    },
    /// A name that something has already.
    #[error("{what} {word:?} already exists")]
    Taken {
        /// Its place.
        at: usize,
        /// The name.
        word: String,
        /// What has it.
        what: &'static str,
    },
    /// The word is known, and this cannot be done with it.
    #[error("{word}: {why}")]
    Unfit {
        /// Its place.
        at: usize,
        /// The word.
        word: String,
        /// Why.
        why: Unfit,
    },
    /// Every word is fine, and what comes out is not.
    #[error(transparent)]
    Fault(#[from] Fault),
}

/// Why something cannot be done with a service or another thing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unfit {
    /// Parameters and operations belong to what an agent runs.
    #[error("it is a group or clone, which has only meta attributes; use `resource meta`")]
    NoPrimitive,
    /// Groups have primitives in them.
    #[error("only a primitive resource can be a group member")]
    NotForGroups,
    /// It would have to be taken out first.
    #[error("it is already in {0}")]
    IsIn(String),
    /// It is not there.
    #[error("it is not in {0}")]
    IsNotIn(String),
    /// Fencing devices run nowhere in this sense.
    #[error("it is a fencing device; use the `stonith` commands")]
    IsDevice,
    /// It has another command.
    #[error("it is not a fencing device; use the `resource` commands")]
    IsNoDevice,
    /// It runs on several nodes at once.
    #[error("it is a clone; ban it from a node instead")]
    IsEverywhere,
    /// It is no clone.
    #[error("it is not a clone")]
    IsNoClone,
    /// It is no group.
    #[error("it is not a group")]
    IsNoGroup,
    /// It is the same thing.
    #[error("it is named twice")]
    IsItself,
    /// Promotion is for promotable clones.
    #[error("it is not promotable")]
    IsNotPromotable,
    /// Somebody uses it.
    #[error("{0} uses it")]
    IsUsedBy(String),
    /// Only what runs can be started, placed or put into something.
    #[error("it is a template; use the `resource template` commands")]
    IsTemplate,
    /// It makes no sense for a template; why.
    #[error("{0}")]
    NotForTemplates(&'static str),
    /// Who fences whom is read where nothing is known of templates.
    #[error("fencing devices cannot use templates; give all parameters to `stonith create`")]
    DeviceFromTemplate,
    /// Resources would be left without what they inherit.
    #[error("it is used by {}; run `resource delete {}` first", .0.join(", "), .0.join(" "))]
    HasHeirs(Vec<String>),
    /// An operation that is not the resource's own.
    #[error("it comes from the template {0}; remove it there, or override it in the resource with enabled=false")]
    IsInherited(String),
    /// The cluster finds it out itself.
    #[error("the cluster sets it automatically")]
    IsFact,
    /// It has no counterpart.
    #[error("shimai has no such option, because {0}")]
    HasNoUse(&'static str),
    /// Two options that need each other.
    #[error("it also needs {0}")]
    Needs(&'static str),
}

impl WordError {
    /// The word that is wrong, as a place from 0; the end if one is missing, `None` if it is none in particular.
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

/// A word that is none of those that could stand there.
pub(super) fn unknown(at: usize, word: &str, what: &'static str, allowed: Vec<String>) -> WordError {
    let nearest = names::nearest(word, allowed.iter().map(String::as_str));
    WordError::Unknown { at, word: word.to_owned(), what, nearest, allowed }
}

struct Advice<'a> {
    nearest: &'a Option<String>,
    allowed: &'a [String],
}

impl fmt::Display for Advice<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.nearest, self.allowed) {
            (Some(nearest), _) => write!(f, "; did you mean {nearest:?}?"),
            (None, []) => f.write_str("; none is defined"),
            (None, allowed) if allowed.len() <= LISTED_MAX => write!(f, "; the choices are {}", allowed.join(", ")),
            (None, _) => Ok(()),
        }
    }
}
