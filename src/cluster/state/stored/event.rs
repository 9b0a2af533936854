//! The stored form of a timeline event.
//!
//! The format has no kinds for storage events. Such an event is stored as `Started`, `Stopped` or `Failed`, and its only service is
//! a text such as `disk of data/0`, which no service can be called. A member that does not know the pair still prints a true sentence.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::state::timeline::{EventKind, TimelineEvent};
use crate::status::Timestamp;

/// The kinds that the format has, with their names.
const KIND_NAMES: [(EventKind, &str); 15] = [
    (EventKind::NodeJoined, "NodeJoined"),
    (EventKind::NodeLost, "NodeLost"),
    (EventKind::NodeLeft, "NodeLeft"),
    (EventKind::FencingBegun, "FencingBegun"),
    (EventKind::FencingSucceeded, "FencingSucceeded"),
    (EventKind::FencingFailed, "FencingFailed"),
    (EventKind::FailoverBegun, "FailoverBegun"),
    (EventKind::FailoverSucceeded, "FailoverSucceeded"),
    (EventKind::Started, "Started"),
    (EventKind::Stopped, "Stopped"),
    (EventKind::Promoted, "Promoted"),
    (EventKind::Demoted, "Demoted"),
    (EventKind::Moved, "Moved"),
    (EventKind::Failed, "Failed"),
    (EventKind::Configured, "Configured"),
];

/// Each storage kind, the kind that it is stored as, and the object in its stored service `OBJECT of SUBJECT`.
pub(in crate::state) const STORAGE_FORMS: [(EventKind, EventKind, &str); 44] = [
    (EventKind::DiskFailed, EventKind::Failed, "disk"),
    (EventKind::DiskDetached, EventKind::Stopped, "disk"),
    (EventKind::DiskAttached, EventKind::Started, "disk"),
    (EventKind::LinkLost, EventKind::Failed, "link"),
    (EventKind::LinkConnected, EventKind::Started, "link"),
    (EventKind::SplitBrain, EventKind::Failed, "replication"),
    (EventKind::ResyncStarted, EventKind::Started, "resync"),
    (EventKind::ResyncFinished, EventKind::Stopped, "resync"),
    (EventKind::ResyncInterrupted, EventKind::Failed, "resync"),
    (EventKind::VerifyPassed, EventKind::Stopped, "verify"),
    (EventKind::VerifyFailed, EventKind::Failed, "verify"),
    (EventKind::Resized, EventKind::Stopped, "resize"),
    (EventKind::Restored, EventKind::Stopped, "restore"),
    (EventKind::RestoreFailed, EventKind::Failed, "restore"),
    (EventKind::VolumeCreated, EventKind::Stopped, "creation"),
    (EventKind::VolumeDeleted, EventKind::Stopped, "deletion"),
    (EventKind::VolumeRenamed, EventKind::Stopped, "renaming"),
    (EventKind::VolumeAdopted, EventKind::Stopped, "adoption"),
    (EventKind::VolumeImported, EventKind::Stopped, "import"),
    (EventKind::ClusterRebuilt, EventKind::Stopped, "rebuild"),
    (EventKind::DiskKept, EventKind::Failed, "former disk"),
    (EventKind::OperationUndone, EventKind::Failed, "change"),
    (EventKind::DiskReplaced, EventKind::Stopped, "disk replacement"),
    (EventKind::VolumeAttached, EventKind::Started, "attachment"),
    (EventKind::VolumeDetached, EventKind::Stopped, "attachment"),
    (EventKind::AttachmentLost, EventKind::Failed, "attachment"),
    (EventKind::HostAdded, EventKind::Stopped, "host addition"),
    (EventKind::HostRemoved, EventKind::Stopped, "host removal"),
    (EventKind::Exported, EventKind::Started, "export"),
    (EventKind::Unexported, EventKind::Stopped, "export"),
    (EventKind::SnapshotCreated, EventKind::Stopped, "snapshot"),
    (EventKind::SnapshotDeleted, EventKind::Stopped, "snapshot deletion"),
    (EventKind::SnapshotFailed, EventKind::Failed, "snapshot"),
    (EventKind::SnapshotStored, EventKind::Stopped, "snapshot storage"),
    (EventKind::SnapshotLost, EventKind::Failed, "snapshot storage"),
    (EventKind::ChangeRequested, EventKind::Stopped, "request"),
    (EventKind::RolledBack, EventKind::Stopped, "rollback"),
    (EventKind::BackupFinished, EventKind::Stopped, "backup"),
    (EventKind::BackupFailed, EventKind::Failed, "backup"),
    (EventKind::BlocksHealed, EventKind::Failed, "checksum"),
    (EventKind::BlocksBad, EventKind::Failed, "healing"),
    (EventKind::ScrubFinished, EventKind::Stopped, "scrub"),
    (EventKind::CopyLeftBehind, EventKind::Failed, "copy"),
    (EventKind::NodeStalled, EventKind::Stopped, "stall"),
];

#[derive(Serialize, Deserialize)]
struct StoredEvent {
    number: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause: Option<u64>,
    at: Timestamp,
    kind: String,
    node: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    services: Vec<String>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    detail: String,
}

impl Serialize for TimelineEvent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { number, cause, at, mut kind, node, mut services, detail } = self.clone();
        if let Some((_, stored_as, object)) = STORAGE_FORMS.iter().find(|form| form.0 == kind) {
            kind = *stored_as;
            services = vec![[*object, self.subject()].join(" of ")];
        }
        let name = KIND_NAMES.iter().find(|(known, _)| *known == kind);
        let (_, name) = name.ok_or_else(|| ser::Error::custom(format_args!("{kind:?} has no stored form")))?;
        StoredEvent { number, cause, at, kind: (*name).into(), node, services, detail }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TimelineEvent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let StoredEvent { number, cause, at, kind: name, node, services, detail } =
            StoredEvent::deserialize(deserializer)?;
        let kind = KIND_NAMES.iter().find(|(_, known)| *known == name);
        let (kind, _) = *kind.ok_or_else(|| de::Error::custom(format_args!("unknown variant `{name}`")))?;
        let (kind, services) = decode_storage(kind, &services).unwrap_or((kind, services));
        Ok(Self { number, cause, at, kind, node, services, detail })
    }
}

/// The kind and the services of a storage event. `None` for any other event, and for one that a later release has added.
fn decode_storage(stored_as: EventKind, services: &[String]) -> Option<(EventKind, Vec<String>)> {
    let [service] = services else { return None };
    let (object, subject) = service.split_once(" of ")?;
    let (kind, ..) = STORAGE_FORMS.iter().find(|form| form.1 == stored_as && form.2 == object)?;
    Some((*kind, vec![subject.to_owned()]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_event_keeps_its_stored_form_also_if_its_kind_is_unknown() {
        for (service, kind, subject) in
            [("disk of data/0", EventKind::DiskFailed, "data/0"), ("fan of data", EventKind::Failed, "fan of data")]
        {
            let stored = format!(r#"{{"number":1,"at":2,"kind":"Failed","node":"a","services":["{service}"]}}"#);
            let event: TimelineEvent = serde_json::from_str(&stored).unwrap();
            assert!(event.is_about(kind, subject), "{event:?}");
            assert_eq!(serde_json::to_string(&event).unwrap(), stored);
        }
    }

    #[test]
    fn every_kind_is_decoded_as_itself() {
        for kind in STORAGE_FORMS.map(|form| form.0).into_iter().chain(EventKind::NON_STORAGE) {
            let services = vec!["data".to_owned()];
            let event = TimelineEvent {
                number: 1,
                cause: None,
                at: Timestamp(2),
                kind,
                node: "a".into(),
                services,
                detail: String::new(),
            };
            let stored = serde_json::to_string(&event).unwrap();
            assert_eq!(serde_json::from_str::<TimelineEvent>(&stored).unwrap(), event);
            assert_eq!(stored.contains(r#""kind":"Failed""#), kind.is_failure(), "{stored}");
            assert_eq!(stored.contains(" of data"), kind.is_storage(), "{stored}");
        }
    }
}
