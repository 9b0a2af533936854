//! Admits a caller's request inside the transaction that plans it: checks its key and its expected ids, and records it.
//!
//! The transaction is a compare-and-swap on the whole catalog, so of two requests with one key, only one is planned.
//!
//! The key of a creation is stored with the volume or snapshot, and is free again when that is deleted. Any other key is
//! stored in the request's record, and is free again when the request has failed or its record has expired. The record of a
//! request that destroys data expires after a day at the earliest.

use super::{Catalog, Edit, Goal, RequestKey, RequestRecord};
use crate::state::timeline::EventKind;
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;

/// The longest idempotency key. A name of the Container Storage Interface has up to 128 bytes.
const KEY_BYTES_MAX: usize = 256;

/// The number of ended requests that are kept. Every transaction copies their records.
pub(super) const ENDED_MAX: usize = 128;

/// The commands whose repetition could destroy newer data or a newer copy, as [`RequestRecord::command`] stores them.
const DESTRUCTIVE_COMMANDS: [&str; 6] = [
    "snapshot rollback",
    "snapshot delete",
    "volume delete",
    "volume replace-disk",
    "volume replace-copy",
    "volume remove-copy",
];

/// How long the key of such a command is kept after its success.
pub(super) const KEY_SECONDS: u64 = 24 * 3600;

/// The limit on those keys. Their records then have about 1.5 MB.
pub(super) const KEPT_KEYS_MAX: usize = 4096;

/// The limit on running requests. It allows a few for each volume.
const RUNNING_MAX: usize = 1024;

/// The longest name in a record. A request that changes nothing can have names that were never checked.
const NAME_BYTES_MAX: usize = 255;

/// What a request does to the objects that it names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Target {
    /// It creates the volume.
    NewVolume,
    /// It creates the snapshot.
    NewSnapshot,
    /// It creates neither.
    #[default]
    Other,
}

/// A request on its way into the catalog.
#[derive(Clone, Debug, Default)]
pub struct Submission {
    /// The command, its objects, its caller and its key.
    pub record: RequestRecord,
    /// What it creates.
    pub target: Target,
    /// A volume, and the id that it must have.
    pub expected_volume: Option<(String, u64)>,
    /// A volume, its snapshot, and the id that the snapshot must have.
    pub expected_snapshot: Option<(String, String, u64)>,
    /// Whether a volume that has only snapshots counts as not found.
    pub needs_data: bool,
    /// The member that has received it over the network. The timeline then names the caller.
    pub received_by: Option<String>,
}

/// An earlier request that had the same key and the same arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Repetition {
    /// The id of its record, unless that has expired.
    pub record: Option<u64>,
}

/// The result of [`Submission::plan`].
#[derive(Debug)]
pub struct Submitted<T> {
    /// The result of the planning function.
    pub value: T,
    /// Whether that function has changed anything.
    pub has_changes: bool,
    /// The id of the new record.
    pub record: Option<u64>,
}

impl Submission {
    /// Looks for an earlier request with the key of this one.
    ///
    /// # Errors
    /// The key is invalid, or belongs to a different request.
    pub fn repetition(&self, catalog: &Catalog) -> Result<Option<Repetition>, Error> {
        let Some(own @ RequestKey { text: key, .. }) = &self.record.key else { return Ok(None) };
        if !(1..=KEY_BYTES_MAX).contains(&key.len()) || key.contains(char::is_control) {
            return Err(Error::usage(format!("a key needs 1 to {KEY_BYTES_MAX} bytes, without control characters")));
        }
        let is_same = |other: &&RequestKey| other.text == *key;
        let mut objects = catalog.volumes.values().flat_map(|volume| {
            volume.snapshots.values().map(|snapshot| (&snapshot.key, snapshot.id)).chain([(&volume.key, volume.id)])
        });
        let creation = |id| catalog.requests.iter().find(|it| it.work == Some(id)).map(|it| it.id);
        let of_object = objects.find_map(|(other, id)| Some((other.as_ref().filter(is_same)?, creation(id))));
        let mut records = catalog.requests.iter().filter(|record| record.error.is_none());
        match of_object.or_else(|| records.find_map(|it| Some((it.key.as_ref().filter(is_same)?, Some(it.id))))) {
            None => Ok(None),
            Some((other, record)) if other == own => Ok(Some(Repetition { record })),
            Some(_) => Err(self.key_in_use()),
        }
    }

    fn key_in_use(&self) -> Error {
        let key = self.record.key.as_ref().map_or("", |key| key.text.as_str());
        let message =
            format!("the key {key:?} belongs to another request; repeat that request exactly, or choose another key");
        Error::of(ErrorKind::Conflict, message).next("operation list")
    }

    /// Checks the expected ids, and that the volume has not been deleted.
    ///
    /// # Errors
    /// No object has the name and the id.
    pub fn check_ids(&self, catalog: &Catalog) -> Result<(), Error> {
        let compare = |name: &str, found: u64, expected: u64| {
            let message =
                format!("{name} has the id {found:016x}, not {expected:016x}; it may have been created again");
            if found == expected { Ok(()) } else { Err(Error::of(ErrorKind::NotFound, message).next("timeline")) }
        };
        if let Some(name) = self.record.volume.as_ref().filter(|_| self.needs_data) {
            super::kept_snapshots::check_has_data(catalog, name)?;
        }
        if let Some((name, id)) = &self.expected_volume {
            compare(name, catalog.volume(name)?.id, *id)?;
        }
        if let Some((volume, name, id)) = &self.expected_snapshot {
            let snapshot = Object::Snapshot(volume).find(&catalog.volume(volume)?.snapshots, name)?;
            compare(&format!("{volume}@{name}"), snapshot.id, *id)?;
        }
        Ok(())
    }

    /// Runs `plan` if the request may proceed, and records the request in the same edit.
    ///
    /// # Errors
    /// The key is in use, also by a repetition, an id differs, or `plan` has failed.
    pub fn plan<T>(
        &self,
        edit: &mut Edit<'_>,
        goal: &Goal,
        plan: impl FnOnce(&mut Edit<'_>) -> Result<T, Error>,
    ) -> Result<Submitted<T>, Error> {
        if self.repetition(&edit.catalog)?.is_some() {
            return Err(self.key_in_use());
        }
        self.check_ids(&edit.catalog)?;
        let value = plan(edit)?;
        let has_changes = edit.has_changes();
        let record = self.add_record(edit, goal, has_changes)?;
        Ok(Submitted { value, has_changes, record })
    }

    fn add_record(&self, edit: &mut Edit<'_>, goal: &Goal, has_changes: bool) -> Result<Option<u64>, Error> {
        let mut record =
            RequestRecord { id: edit.random(), goal: goal.clone(), started: edit.now, ..self.record.clone() };
        record.spares_users &= matches!(goal, Goal::Evacuated { .. } | Goal::InPool | Goal::Balanced);
        if let Some(volume) = record.volume.as_ref().and_then(|name| edit.catalog.volumes.get_mut(name)) {
            record.work = super::goals::awaited_work(goal, volume);
            match (self.target, record.object.as_ref().and_then(|name| volume.snapshots.get_mut(name))) {
                (Target::NewVolume, _) => volume.key = record.key.take(),
                (Target::NewSnapshot, Some(snapshot)) => {
                    (snapshot.key, record.work) = (record.key.take(), Some(snapshot.id))
                }
                _ => {}
            }
        }
        record.ended = (*goal == Goal::Saved).then_some(edit.now);
        if !has_changes && record.key.is_none() && super::request_outcome(edit.state, &record).is_some() {
            return Ok(None);
        }
        if record.volume.iter().chain(&record.object).any(|name| name.len() > NAME_BYTES_MAX) {
            return Err(Error::usage(format!("a name may have at most {NAME_BYTES_MAX} bytes")));
        }
        if let Some(node) = &self.received_by {
            let subject = record.volume.as_deref().or(record.object.as_deref()).unwrap_or(node);
            edit.event(EventKind::ChangeRequested, subject, node, &format!("{} ({})", record.caller, record.command));
        }
        let id = record.id;
        let now = edit.now;
        let requests = &mut edit.catalog.requests;
        let ended = requests.iter().filter(|it| it.ended.is_some()).count();
        if requests.len() - ended >= RUNNING_MAX && !matches!(goal, Goal::Saved | Goal::Committed) {
            let message = format!("{RUNNING_MAX} operations are running, which is the limit");
            return Err(Error::of(ErrorKind::Busy, message).next("operation list"));
        }
        if must_keep_key(&record, now) && requests.iter().filter(|it| must_keep_key(it, now)).count() >= KEPT_KEYS_MAX {
            let message = format!(
                "{KEPT_KEYS_MAX} requests with a key have deleted or replaced data within a day, which is the limit; try again later, or omit the key"
            );
            return Err(Error::of(ErrorKind::Busy, message).next("operation list"));
        }
        // Records expire in the order of their ends, whatever the clocks of the members showed.
        let may_expire = |it: &RequestRecord| it.ended.is_some() && !must_keep_key(it, now);
        let surplus = requests.iter().filter(|it| may_expire(it)).count().saturating_sub(ENDED_MAX);
        requests.extract_if(.., |it| may_expire(it)).take(surplus).for_each(drop);
        requests.push(record);
        Ok(Some(id))
    }
}

fn must_keep_key(record: &RequestRecord, now: Timestamp) -> bool {
    record.key.is_some()
        && record.error.is_none()
        && record.ended.is_none_or(|ended| now.0.saturating_sub(ended.0) <= KEY_SECONDS)
        && DESTRUCTIVE_COMMANDS.contains(&record.command.as_str())
}
