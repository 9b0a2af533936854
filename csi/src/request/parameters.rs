//! The parameters of a StorageClass, a VolumeSnapshotClass or a Nomad volume.
//!
//! `tests/compat` compiles this file alone, so it must not import more of the driver.

use std::collections::BTreeMap;

use tonic::Status;

use super::quoted;

/// The label that allows ReadWriteMany for a raw block volume, if its value is `true`.
pub(crate) const MIGRATABLE_LABEL: &str = "csi.shimai/migratable";

/// The parameter that makes a snapshot a backup.
pub(crate) const TARGET_PARAMETER: &str = "backup-target";

/// The label with the target of a snapshot that exists only until it has been uploaded.
pub(crate) const TARGET_LABEL: &str = "csi.shimai/backup-target";

/// The labels of a volume or snapshot in the catalog.
pub(crate) type Labels = BTreeMap<String, String>;

const COPIES_DEFAULT: usize = 2;
const COPIES_MAX: usize = 5;

/// An orchestrator replaces nodes without an operator, so the cluster must replace their copies.
const REBUILD_AFTER_DEFAULT: &str = "10m";

/// The volume options that a parameter can set. The daemon checks their values. Other options can name programs and paths.
const OPTIONS: [&str; 4] = ["c-max-rate", "checksums", "quorum", "rebuild-after"];

/// The longest value: the name of a Kubernetes object.
const VALUE_BYTES_MAX: usize = 253;

/// The prefix of the parameters that the standard sidecars add.
const SIDECAR_PREFIX: &str = "csi.storage.k8s.io/";

/// The parameters of a volume, without defaults.
#[derive(Debug, Default)]
pub(crate) struct Parameters {
    copies: Option<usize>,
    pub(crate) pool: Option<String>,
    options: BTreeMap<String, String>,
    /// The claim, if a sidecar has named it, and whether the volume is migratable.
    pub(crate) labels: Labels,
}

impl Parameters {
    pub(crate) fn parse(parameters: &BTreeMap<String, String>) -> Result<Self, Status> {
        let mut parsed = Self::default();
        for (name, value) in parameters {
            check_value(name, value)?;
            match (name.as_str(), name.strip_prefix(SIDECAR_PREFIX)) {
                ("copies", _) => parsed.copies = Some(parse_copies(value)?),
                ("pool", _) => parsed.pool = Some(value.clone()),
                ("migratable", _) => match value.as_str() {
                    "true" => parsed.labels.extend([(MIGRATABLE_LABEL.into(), value.clone())]),
                    "false" => {}
                    _ => return Err(Status::invalid_argument("the parameter migratable must be true or false")),
                },
                (option, _) if OPTIONS.contains(&option) => parsed.options.extend([(name.clone(), value.clone())]),
                (_, Some("pvc/name" | "pvc/namespace")) => parsed.labels.extend([(name.clone(), value.clone())]),
                // The request has these in its name and its capabilities.
                (_, Some("pv/name" | "fstype")) => {}
                _ => {
                    return Err(Status::invalid_argument(format!(
                        "there is no parameter {}; the parameters are copies, pool, migratable, {} and {SIDECAR_PREFIX}fstype",
                        quoted(name),
                        OPTIONS.join(", ")
                    )));
                }
            }
        }
        Ok(parsed)
    }

    pub(crate) fn copies(&self) -> usize {
        self.copies.unwrap_or(COPIES_DEFAULT)
    }

    pub(super) fn is_migratable(&self) -> bool {
        self.labels.contains_key(MIGRATABLE_LABEL)
    }

    /// The options of the new volume.
    pub(crate) fn options(&self) -> BTreeMap<String, String> {
        let mut options = self.options.clone();
        if self.copies() > 1 {
            options.entry("rebuild-after".into()).or_insert_with(|| REBUILD_AFTER_DEFAULT.into());
        }
        options
    }

    /// The options of a clone, which would otherwise keep those of its source. An empty value is the daemon's default.
    pub(crate) fn clone_options(&self) -> BTreeMap<String, String> {
        let defaults = [("checksums".into(), "on".into()), ("c-max-rate".into(), String::new())];
        defaults.into_iter().chain(self.options()).collect()
    }

    pub(crate) fn pool(&self) -> &str {
        self.pool.as_deref().unwrap_or("default")
    }

    /// The settings as a text that does not depend on the defaults of a release.
    pub(crate) fn canonical(&self) -> String {
        let suffix = if self.is_migratable() { " migratable" } else { "" };
        serde_json::json!([self.copies, self.pool, self.options]).to_string() + suffix
    }
}

/// Checks the parameters of a snapshot, and returns those that become labels.
pub(crate) fn snapshot_labels(parameters: &BTreeMap<String, String>) -> Result<Labels, Status> {
    let mut labels = Labels::new();
    for (name, value) in parameters {
        check_value(name, value)?;
        match name.strip_prefix(SIDECAR_PREFIX) {
            Some("volumesnapshot/name" | "volumesnapshot/namespace") => labels.extend([(name.clone(), value.clone())]),
            Some("volumesnapshotcontent/name") => {}
            None if name == TARGET_PARAMETER => labels.extend([(TARGET_LABEL.into(), value.clone())]),
            _ => {
                return Err(Status::invalid_argument(format!(
                    "the only parameter of a snapshot is {TARGET_PARAMETER}; remove {}",
                    quoted(name)
                )));
            }
        }
    }
    Ok(labels)
}

fn check_value(name: &str, value: &str) -> Result<(), Status> {
    if (1..=VALUE_BYTES_MAX).contains(&value.len()) && value.chars().all(|it| it.is_ascii_graphic()) {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "the parameter {} needs 1 to {VALUE_BYTES_MAX} ASCII characters without spaces",
        quoted(name)
    )))
}

fn parse_copies(value: &str) -> Result<usize, Status> {
    let invalid = || Status::invalid_argument(format!("the parameter copies must be 1 to {COPIES_MAX}, not {value:?}"));
    value.parse().ok().filter(|copies| (1..=COPIES_MAX).contains(copies)).ok_or_else(invalid)
}
