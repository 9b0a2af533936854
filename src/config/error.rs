//! Configuration errors and their positions. Each displays as one sentence that begins with the position.

use shimai_model::lookup::Object;
use std::fmt;
use std::sync::Arc;

/// A position in a file. Lines and columns start at 1.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The file's path, as it was given.
    pub file: Arc<str>,
    /// The line number.
    pub line: u32,
    /// The column, counted in characters.
    pub column: u32,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.file, self.line, self.column)
    }
}

/// One error in a configuration, with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// The file that contains the error.
    pub file: String,
    /// The line number of the error in the configuration file.
    pub line: u32,
    /// The column of the error in its line.
    pub column: u32,
    /// What is wrong there.
    pub kind: Box<ConfigErrorKind>,
}

impl ConfigError {
    /// Creates an error of `kind` at `place`.
    #[must_use]
    pub fn new(place: &Place, kind: ConfigErrorKind) -> Self {
        Self { file: place.file.to_string(), line: place.line, column: place.column, kind: Box::new(kind) }
    }
}

impl ConfigError {
    /// True if the main configuration file cannot be read, as opposed to containing an error.
    #[must_use]
    pub fn is_unreadable_configuration(&self) -> bool {
        matches!(&*self.kind, ConfigErrorKind::Unreadable { path, .. } if *path == self.file)
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.kind {
            // An unreadable file has no position to show.
            ConfigErrorKind::Unreadable { path, reason } if *path == self.file => {
                write!(f, "cannot read the configuration {path}: {reason}")
            }
            kind => write!(f, "{}:{}:{}: {kind}", self.file, self.line, self.column),
        }
    }
}

/// The kinds of configuration error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigErrorKind {
    /// A file cannot be read.
    #[error("cannot read {path:?}: {reason}")]
    Unreadable {
        /// The path of the unreadable file.
        path: String,
        /// The reason why reading failed.
        reason: String,
    },
    /// Includes are nested too deeply.
    #[error("includes are nested deeper than {limit} files")]
    IncludeDepth {
        /// The maximum nesting depth of `include` statements.
        limit: u32,
    },
    /// A character is not part of the syntax.
    #[error("unexpected character {0:?}; put values that need it in double quotes")]
    StrayCharacter(char),
    /// A quoted string runs over the end of its line.
    #[error("the quoted string does not end on its line")]
    OpenString,
    /// A quoted string is not valid UTF-8.
    #[error("the quoted string is not UTF-8; save the file as UTF-8")]
    NotText,
    /// A word or quoted string exceeds the length limit.
    #[error("the {what} is longer than {limit} characters")]
    TooLong {
        /// The kind of token that is too long: `word` or `quoted string`.
        what: &'static str,
        /// The maximum length of such a token.
        limit: usize,
    },
    /// The parser found an unexpected token.
    #[error("expected {expected}, found {found}")]
    Expected {
        /// A description of the valid tokens.
        expected: String,
        /// The token that was found.
        found: String,
    },
    /// A name is not a known option or section at this position.
    #[error("unknown name {name:?} in {section}{}", Suggestion(.nearest))]
    UnknownName {
        /// The unknown name.
        name: String,
        /// The section that contains it.
        section: String,
        /// The most similar valid name, if any.
        nearest: Option<String>,
    },
    /// An option is in the wrong section.
    #[error("{option} does not belong in {found_in}; it belongs in section {sections}")]
    Misplaced {
        /// The name of the misplaced option.
        option: String,
        /// The section that contains the option.
        found_in: String,
        /// The sections where the option is valid.
        sections: String,
    },
    /// A non-boolean option has the prefix `no-`.
    #[error("there is no \"no-{option}\": {option} is not a boolean option; it takes {allowed}")]
    NotNegatable {
        /// The name of the option that cannot be negated.
        option: String,
        /// The allowed values.
        allowed: String,
    },
    /// A value is not one of the option's keywords.
    #[error("{option} cannot be {value:?}; allowed values are {allowed}")]
    NotAllowed {
        /// The name of the option with the rejected value.
        option: String,
        /// The rejected value.
        value: String,
        /// The allowed values.
        allowed: String,
    },
    /// A secret is invalid. The message includes no part of it, because errors are logged.
    #[error("{option} takes {allowed}, as one word or in double quotes, and then ';'")]
    BadSecret {
        /// The name of the option with the invalid secret.
        option: String,
        /// A description of valid secrets.
        allowed: String,
    },
    /// A numeric option has a value that is not a number.
    #[error("{option} cannot be {value:?}; it takes a number from {range}")]
    NotANumber {
        /// The name of the option that needs a number.
        option: String,
        /// The rejected value.
        value: String,
        /// The allowed range.
        range: String,
    },
    /// A number is outside the option's range.
    #[error("{option} {value} is out of range; it takes a number from {range}")]
    OutOfRange {
        /// The name of the option whose value is out of range.
        option: String,
        /// The rejected value.
        value: String,
        /// The allowed range.
        range: String,
    },
    /// An item is defined twice.
    #[error("{what} is given twice; first at {first}")]
    Twice {
        /// The duplicated item.
        what: String,
        /// The position of the first definition.
        first: Place,
    },
    /// A device, disk, address or minor has two users.
    #[error("{what} of {user} is already used by {other} at {first}")]
    InUse {
        /// The device, disk, address or minor that is used twice.
        what: String,
        /// The part of the configuration that uses the item second.
        user: String,
        /// The part of the configuration that used the item first.
        other: String,
        /// The position of the first use.
        first: Place,
    },
    /// A section lacks a required item.
    #[error("{owner} has no {what}")]
    Missing {
        /// The section that lacks the item.
        owner: String,
        /// The missing item.
        what: String,
    },
    /// A name refers to something that is not defined.
    #[error("{owner} names {name:?}, which is not a {what}")]
    Dangling {
        /// The section that contains the reference.
        owner: String,
        /// The undefined name.
        name: String,
        /// The kind of object that the name must refer to.
        what: &'static str,
    },
    /// A structural rule is violated. The text states the rule.
    #[error("{0}")]
    Rule(&'static str),
    /// A volume is defined on one host but not on another.
    #[error("host {host} of resource {resource} has no volume {volume}, but host {other} has")]
    VolumeMissing {
        /// The name of the resource in which the volume is missing.
        resource: String,
        /// The host that lacks the volume.
        host: String,
        /// The number of the missing volume.
        volume: u16,
        /// The host that has the volume.
        other: String,
    },
}

/// Displays `; did you mean "x"?` if there is a suggestion.
struct Suggestion<'a>(&'a Option<String>);

impl fmt::Display for Suggestion<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(name) => write!(f, "; did you mean {name:?}?"),
            None => Ok(()),
        }
    }
}

/// The reason why a resource cannot be resolved for a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResolveError {
    /// No such resource.
    #[error("{}", Object::Resource.unknown(.name, .defined))]
    UnknownResource {
        /// The name asked for.
        name: String,
        /// The names of the defined resources.
        defined: Vec<String>,
    },
    /// The resource is for other nodes.
    #[error("resource {name:?} is not for node {node:?}; it names {}", list(.hosts))]
    NotForThisNode {
        /// The resource's name.
        name: String,
        /// This node's name.
        node: String,
        /// The hosts that the resource names.
        hosts: Vec<String>,
    },
    /// More than one host could be this node.
    #[error("resource {name:?} has several hosts that match node {node:?}: {}; give the full name with --node", list(.hosts))]
    SeveralForThisNode {
        /// The resource's name.
        name: String,
        /// This node's name.
        node: String,
        /// The hosts that match this node.
        hosts: Vec<String>,
    },
    /// A host lacks a required node ID.
    #[error("resource {name:?} needs a node-id for host {host:?}: it is optional only with two hosts")]
    NodeIdMissing {
        /// The resource's name.
        name: String,
        /// The host that has no node id.
        host: String,
    },
    /// A host without an address for a connection.
    #[error("resource {name:?} has no address for host {host:?}")]
    AddressMissing {
        /// The resource's name.
        name: String,
        /// The host that has no address.
        host: String,
    },
    /// A volume without minor or disk.
    #[error("volume {volume} of resource {name:?} has no {what} on host {host:?}")]
    VolumeIncomplete {
        /// The resource's name.
        name: String,
        /// The number of the incomplete volume.
        volume: u16,
        /// The missing setting.
        what: &'static str,
        /// The host on which the volume lacks the setting.
        host: String,
    },
    /// The resource has more than two hosts and no connections.
    #[error(
        "resource {name:?} has {} hosts ({}) and no connection between them; write connection sections or a connection-mesh",
        .hosts.len(), list(.hosts)
    )]
    Unconnected {
        /// The resource's name.
        name: String,
        /// The resource's hosts.
        hosts: Vec<String>,
    },
    /// Both hosts' addresses have the same hash, so node IDs cannot be derived.
    #[error("resource {name:?}: node ids cannot be derived from these addresses; write node-id in both hosts")]
    NodeIdsUndecided {
        /// The resource's name.
        name: String,
    },
    /// The resource is stacked. Such resources can be parsed and dumped, but not run.
    #[error("resource {name:?} is stacked on {lower:?}, and stacking is not supported")]
    Stacked {
        /// The resource's name.
        name: String,
        /// The resource that this one is stacked on.
        lower: String,
    },
}

impl ResolveError {
    /// True if the configuration is invalid. False if the resource is merely undefined, for other nodes, or stacked.
    #[must_use]
    pub const fn is_fault(&self) -> bool {
        !matches!(self, Self::UnknownResource { .. } | Self::NotForThisNode { .. } | Self::Stacked { .. })
    }
}

/// Joins names with commas, or returns `none`.
fn list(names: &[String]) -> String {
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}
