//! The backup locations that a caller of the API can name.
//!
//! Only the admin socket can give a schedule a new directory. So the directories of the schedules are the places to which root has
//! agreed to send backups, each with the keys that root has chosen for it.

use shimai_api::view::BackupLocationView;
use shimai_api::{ErrorKind, build};
use shimai_backup::listing::ON_DEMAND;
use shimai_cluster::catalog::Catalog;
use shimai_model::Error;

/// The locations of the volume's schedules, that of its newest backup, and then those of all other schedules.
pub(super) fn of_volume(catalog: &Catalog, name: &str) -> Vec<BackupLocationView> {
    let own = catalog.volumes.get(name);
    let mut all: Vec<BackupLocationView> = Vec::new();
    for (_, schedule) in own.into_iter().chain(catalog.volumes.values()).flat_map(|volume| volume.all_schedules()) {
        let Some(location) = schedule.directory.clone() else { continue };
        let recipients = schedule.recipients.clone();
        match all.iter_mut().find(|known| is_same(&known.location, &location)) {
            // If any schedule encrypts, root may not trust the location with plain data.
            Some(known) if known.recipients.is_empty() && !has_schedule(catalog, name, &location) => {
                known.recipients = recipients;
            }
            Some(_) => {}
            None => all.push(build!(BackupLocationView { location, is_writable: true, recipients })),
        }
    }
    let newest = own.and_then(|volume| location_of(&volume.newest_backup.as_ref()?.location));
    if let Some(location) = newest.filter(|newest| !all.iter().any(|it| is_same(&it.location, newest))) {
        all.push(build!(BackupLocationView { location: location.into() }));
    }
    all.sort_by_key(|it| {
        (!has_schedule(catalog, name, &it.location), !newest.is_some_and(|newest| is_same(&it.location, newest)))
    });
    all
}

fn has_schedule(catalog: &Catalog, name: &str, location: &str) -> bool {
    let mut schedules = catalog.volumes.get(name).into_iter().flat_map(|volume| volume.all_schedules());
    schedules.any(|(_, it)| it.directory.as_deref().is_some_and(|own| is_same(own, location)))
}

fn is_same(one: &str, other: &str) -> bool {
    one.trim_end_matches('/') == other.trim_end_matches('/')
}

/// The location of the backup `LOCATION/VOLUME/NUMBER` or `LOCATION/_on-demand/VOLUME/NUMBER`.
fn location_of(backup: &str) -> Option<&str> {
    let directory = backup.rsplitn(3, '/').nth(2)?;
    let location = directory.rsplit_once('/').filter(|(_, last)| *last == ON_DEMAND).map_or(directory, |it| it.0);
    Some(if location.is_empty() { "/" } else { location })
}

pub(super) fn for_reading(catalog: &Catalog, name: &str, location: &str) -> Result<BackupLocationView, Error> {
    of_volume(catalog, name).into_iter().find(|it| it.location == location).ok_or_else(unknown_location)
}

pub(crate) fn for_writing(catalog: &Catalog, name: &str, location: &str) -> Result<BackupLocationView, Error> {
    Some(for_reading(catalog, name, location)?).filter(|it| it.is_writable).ok_or_else(unknown_location)
}

/// The message does not quote the location, because a URL may contain a password.
fn unknown_location() -> Error {
    Error::of(
        ErrorKind::Denied,
        "no backup schedule has this location; to allow it, run `shimai schedule create VOLUME backup --every 1d --to LOCATION` on a node",
    )
    .next("schedule list")
}

#[cfg(test)]
mod tests {
    use shimai_cluster::catalog::{JobKind, Volume, new_schedule};

    use super::*;

    fn catalog(schedules: &[(&str, &str, &[&str])]) -> Catalog {
        let mut catalog = Catalog::default();
        for (name, location, recipients) in schedules {
            let mut schedule = new_schedule(JobKind::Backup, 60, None, Some((*location).into())).unwrap();
            schedule.recipients = recipients.iter().map(|it| (*it).to_owned()).collect();
            let mut volume = Volume::default();
            volume.schedules.insert(JobKind::Backup, schedule);
            catalog.volumes.insert((*name).into(), volume);
        }
        catalog
    }

    #[test]
    fn only_the_exact_location_of_a_schedule_is_accepted() {
        let catalog = catalog(&[("a", "/backups", &[]), ("b", "s3://vault/b", &[])]);
        let locations = Vec::from_iter(of_volume(&catalog, "b").into_iter().map(|it| it.location));
        assert_eq!(locations, ["s3://vault/b", "/backups"]);
        assert!(for_writing(&catalog, "new", "/backups").is_ok());
        for other in ["", "/", "/backups/a", "/backups/../etc", "/backups2", "s3://vault", "s3://other/b"] {
            assert_eq!(for_reading(&catalog, "a", other).unwrap_err().kind, ErrorKind::Denied, "{other}");
        }
    }

    #[test]
    fn location_has_the_keys_of_the_own_schedule_or_else_of_any_that_encrypts() {
        let catalog = catalog(&[("a", "/backups", &[]), ("b", "/backups/", &["age1b"]), ("c", "/backups", &["age1c"])]);
        let keys = |name| of_volume(&catalog, name).remove(0).recipients.concat();
        assert_eq!(["a", "c", "new"].map(keys), ["", "age1c", "age1b"]);
    }

    #[test]
    fn location_of_a_backup_is_above_its_volume() {
        for (backup, location) in [
            ("/mnt/b/data/000001", "/mnt/b"),
            ("/mnt/b/_on-demand/data/000001", "/mnt/b"),
            ("/data/000001", "/"),
            ("s3://vault/data/000002.6b39", "s3://vault"),
        ] {
            assert_eq!(location_of(backup), Some(location));
        }
    }
}
