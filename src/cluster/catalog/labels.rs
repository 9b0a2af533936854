//! The labels of volumes and snapshots. Only callers give them a meaning.

use std::collections::BTreeMap;

use super::Edit;
use shimai_model::Error;
use shimai_model::lookup::Object;

/// The limit on the names and values of one object together. Each change of a volume sends its labels and those of its
/// snapshots through the log.
const LABELS_BYTES_MAX: usize = 1024;

/// Sets labels of a volume, or of one of its snapshots. An empty value removes a label.
///
/// # Errors
/// There is no such object, a label is invalid, or the object would have too many.
pub fn change_labels(
    edit: &mut Edit<'_>,
    volume: &str,
    snapshot: Option<&str>,
    changes: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let record = edit.volume(volume)?;
    let labels = match snapshot {
        Some(name) => {
            Object::Snapshot(volume).find(&record.snapshots, name)?;
            &mut record.snapshots.get_mut(name).expect("the snapshot was just found").labels
        }
        None => &mut record.labels,
    };
    labels.extend(changes.clone());
    labels.retain(|_, value| !value.is_empty());
    if labels.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > LABELS_BYTES_MAX {
        return Err(Error::usage(format!(
            "the labels of a volume or snapshot may have at most {LABELS_BYTES_MAX} bytes in all"
        )));
    }
    for (name, value) in labels.iter() {
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || "_-./".contains(it);
        if name.is_empty() || !name.chars().all(is_allowed) || value.contains(char::is_control) {
            return Err(Error::usage(format!(
                "invalid label {name:?}: use letters, digits and `_-./` in its name, and no control characters in its value"
            )));
        }
    }
    Ok(())
}
