//! The names that the plugin stores in the catalog. They must not change between releases.

use std::fmt;

use sha2::{Digest, Sha256};
use shimai_api::view::{VolumeState, VolumeView};
use shimai_api::{ApiError, ErrorKind};
use shimai_cluster::catalog::check_name;
use shimai_cluster::catalog::owners::CONTAINER_PREFIX;

/// The label with the engines' name of a volume. The plugin finds a volume by it, and sees no volume without it.
pub(super) const NAME_LABEL: &str = "docker.shimai/name";

/// The label with the file system that the first mount creates.
pub(super) const FILE_SYSTEM_LABEL: &str = "docker.shimai/fs";

/// The label with the node that has created the volume. The first mount on another node removes it, so only this node's engine
/// can have containers that need the volume.
pub(super) const ONLY_NODE_LABEL: &str = "docker.shimai/only-node";

const HASHED_PREFIX: &str = "docker--";

/// The longest file name.
const NAME_BYTES_MAX: usize = 255;

/// The name by which Docker and Podman know a volume. It is safe as a file name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name(String);

impl Name {
    /// Accepts the names that the engines allow for their local volumes.
    pub(super) fn parse(text: &str) -> Result<Self, ApiError> {
        let is_valid = text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.len() <= NAME_BYTES_MAX
            && text.chars().all(|it| it.is_ascii_alphanumeric() || matches!(it, '_' | '.' | '-'));
        if is_valid {
            return Ok(Self(text.into()));
        }
        let message = format!(
            "invalid volume name {text:?}: use up to {NAME_BYTES_MAX} letters, digits, _, . and -, starting with a letter or a digit"
        );
        Err(ApiError::new(ErrorKind::Invalid, message))
    }

    /// The name of a volume that belongs to the plugin.
    pub(super) fn of_volume(volume: &VolumeView) -> Option<Self> {
        let is_deleted = matches!(volume.state, VolumeState::SnapshotsOnly | VolumeState::Deleting);
        Self::parse(volume.labels.get(NAME_LABEL).filter(|_| !is_deleted)?).ok()
    }

    /// The name in the owner of an attachment that belongs to the plugin.
    pub(super) fn of_owner(owner: &str) -> Option<Self> {
        Self::parse(owner.strip_prefix(CONTAINER_PREFIX)?).ok()
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn owner(&self) -> String {
        format!("{CONTAINER_PREFIX}{self}")
    }

    /// The name that a new volume gets in the catalog, which allows no dots and at most 63 bytes.
    pub(super) fn in_catalog(&self) -> String {
        if check_name("volume", &self.0).is_ok() && !self.0.starts_with(HASHED_PREFIX) {
            return self.0.clone();
        }
        let readable: String = self.0.replace('.', "_").chars().take(24).collect();
        let hash = Sha256::digest(self.0.as_bytes()).iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte));
        format!("{HASHED_PREFIX}{readable}-{hash:016x}")
    }

    /// The volume with this name. A restored volume can have the label of one that still exists.
    pub(super) fn find<'a>(&self, volumes: &'a [VolumeView]) -> Result<Option<&'a VolumeView>, ApiError> {
        let mut found = volumes.iter().filter(|it| Self::of_volume(it).as_ref() == Some(self));
        match (found.next(), found.next()) {
            (Some(first), Some(second)) => {
                let message = format!(
                    "the volumes {} and {} both have the label {NAME_LABEL}={self}; change it on one of them",
                    first.name, second.name
                );
                Err(ApiError::new(ErrorKind::Conflict, message)
                    .next(format!("volume list --label {NAME_LABEL}={self}")))
            }
            (first, _) => Ok(first),
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use shimai_api::build;

    use super::*;

    #[test]
    fn different_names_get_different_valid_names_in_the_catalog() {
        let in_catalog = |text: &str| Name::parse(text).unwrap().in_catalog();
        assert_eq!(in_catalog("shop_db-1"), "shop_db-1");
        assert_eq!(in_catalog("a.b"), "docker--a_b-2e7336dc8eba87ef");
        let names = ["a.b", "a_b", "all", "1st", &"x".repeat(64), &"x".repeat(255), &in_catalog("a.b")].map(in_catalog);
        assert!(names.iter().all(|name| check_name("volume", name).is_ok()), "{names:?}");
        assert_eq!(BTreeSet::from_iter(&names).len(), names.len());
    }

    #[test]
    fn volume_is_found_only_by_a_label_that_no_other_volume_has() {
        let volume = |name: &str, label: &str| {
            build!(VolumeView { name: name.into(), labels: [(NAME_LABEL.into(), label.into())].into() })
        };
        let volumes = [volume("renamed", "a"), volume("b", "b"), volume("restored", "b"), volume("c", "")];
        let find = |text| Name::parse(text).unwrap().find(&volumes).map(|it| it.map(|it| it.name.as_str()));
        assert_eq!(find("a"), Ok(Some("renamed")));
        assert_eq!(find("b").unwrap_err().kind, ErrorKind::Conflict);
        assert_eq!(find("c"), Ok(None));
    }
}
