//! Looks up the names that an operator types, so that a misspelt name gets the same error from every command.

use std::collections::BTreeMap;

use crate::error_kind::ErrorKind;
use crate::{Error, names};

/// A kind of object that commands find by its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Object<'a> {
    /// A volume of the catalog.
    Volume,
    /// A replicated resource, or a service that the cluster runs.
    Resource,
    /// A member of the cluster.
    Node,
    /// A pool of the catalog.
    Pool,
    /// A snapshot of this volume.
    Snapshot(&'a str),
    /// A resource template.
    Template,
    /// A constraint.
    Constraint,
    /// An alert.
    Alert,
    /// A failover domain.
    Domain,
}

impl Object<'_> {
    /// Returns the object of that name.
    ///
    /// # Errors
    /// There is none.
    pub fn find<'m, T>(self, objects: &'m BTreeMap<String, T>, name: &str) -> Result<&'m T, Error> {
        objects.get(name).ok_or_else(|| self.unknown(name, objects.keys()))
    }

    /// The error for a name that no object has. It suggests the nearest of the `known` names, and advises the list of all.
    #[must_use]
    pub fn unknown(self, name: &str, known: impl IntoIterator<Item = impl AsRef<str>>) -> Error {
        // Whole sentences can be translated, and a noun alone cannot.
        let mut message = match self {
            Self::Volume => format!("there is no volume {name:?}"),
            Self::Resource => format!("there is no resource {name:?}"),
            Self::Node => format!("there is no node {name:?}"),
            Self::Pool => format!("there is no pool {name:?}"),
            Self::Snapshot(volume) => format!("the volume {volume} has no snapshot {name:?}"),
            Self::Template => format!("there is no template {name:?}"),
            Self::Constraint => format!("there is no constraint {name:?}"),
            Self::Alert => format!("there is no alert {name:?}"),
            Self::Domain => format!("there is no domain {name:?}"),
        };
        let known = Vec::from_iter(known);
        if let Some(nearest) = names::nearest(name, known.iter().map(AsRef::as_ref).filter(|it| *it != name)) {
            message += &format!("; did you mean {nearest}?");
        }
        Error::of(ErrorKind::NotFound, message).next(self.list_command())
    }

    /// The command that lists the objects of this kind, without the program's name.
    #[must_use]
    pub fn list_command(self) -> String {
        match self {
            Self::Volume => "volume list".into(),
            Self::Resource => "status".into(),
            Self::Node => "node list".into(),
            Self::Pool => "pool list".into(),
            Self::Snapshot(volume) => format!("snapshot list {volume}"),
            Self::Template => "resource template list".into(),
            Self::Constraint => "constraint list".into(),
            Self::Alert => "alert list".into(),
            Self::Domain => "domain list".into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelt_name_is_not_found_and_gets_the_nearest_name() {
        let volumes = BTreeMap::from([("data".to_owned(), 7)]);
        assert_eq!(Object::Volume.find(&volumes, "data"), Ok(&7));
        let error = Object::Volume.find(&volumes, "dta").unwrap_err();
        assert_eq!(error.message, "there is no volume \"dta\"; did you mean data?");
        assert_eq!((error.kind, error.exit_code()), (ErrorKind::NotFound, 1));
    }

    #[test]
    fn neither_a_distant_name_nor_the_name_itself_is_suggested() {
        assert_eq!(Object::Node.unknown("delta", ["alpha", "delta"]).message, "there is no node \"delta\"");
    }
}
