//! Tests the features of real buckets, and the number of requests.

use super::bucket::{DAY, refusal};
use super::*;
use crate::Job;
use crate::check::check_resource;
use crate::failure::Failure;
use crate::qcow2::TABLE_CLUSTERS;

#[test]
fn requests_of_a_backup_do_not_grow_with_the_chain() {
    let lab = Lab { keep: Some(99), ..Lab::default() };
    let counts = [(); 12].map(|()| std::mem::take(&mut lab.clone().back_up(1).state().bucket.requests));
    assert!(counts[1..].iter().all(|it| *it == counts[1]), "{counts:?}");
}

/// A volume of this size that has no data.
struct Empty(u64);

impl Source for Empty {
    fn bytes(&self) -> u64 {
        self.0
    }

    fn read(&mut self, _: bool, _: &mut dyn FnMut(u64, &[u8]) -> Result<()>) -> Result<u64> {
        Ok(0)
    }
}

#[test]
fn full_backup_warns_before_the_upload_if_its_object_may_be_too_large() {
    for (tib, expected) in [(4, [0, 0]), (5, [1, 0])] {
        let lab = Lab::default();
        let identity = DataIdentity::default();
        let warnings = Mutex::new(0);
        let directory = lab.directory(lab.transport());
        let checkpoints = [(); 2].map(|()| lab.checkpoint());
        let report = |output| {
            if matches!(output, Output::Summary(text) if text.contains("one object of up to 5120 GiB")) {
                assert!(!lab.state().bucket.objects.keys().any(|key| key.ends_with(".qcow2")));
                *warnings.lock().unwrap() += 1;
            }
        };
        let counts = checkpoints.map(|checkpoint| {
            let to = lab.destination(&directory, &identity, &report);
            NextBackup::plan(&to, &checkpoints, false).unwrap().write(checkpoint, &|_| Ok(Empty(tib << 40))).unwrap();
            std::mem::take(&mut *warnings.lock().unwrap())
        });
        assert_eq!(counts, expected, "{tib} TiB");
    }
}

/// A volume with 3 MiB at the start of each of two tables.
struct Sparse;

impl Source for Sparse {
    fn bytes(&self) -> u64 {
        2 * TABLE_CLUSTERS * CLUSTER_BYTES
    }

    fn read(&mut self, _: bool, visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>) -> Result<u64> {
        [0, self.bytes() / 2].into_iter().try_for_each(|at| visit(at, &vec![7; 3 << 20])).map(|()| 0)
    }
}

#[test]
fn restore_downloads_no_more_than_the_bucket_has() {
    let lab = Lab::default();
    let identity = DataIdentity::default();
    let directory = lab.directory(lab.transport());
    let checkpoints = [(); 2].map(|()| lab.checkpoint());
    for checkpoint in checkpoints {
        let to = lab.destination(&directory, &identity, &drop);
        NextBackup::plan(&to, &checkpoints, false).unwrap().write(checkpoint, &|_| Ok(Sparse)).unwrap();
    }
    let stored: usize = lab.state().bucket.objects.values().map(|it| it.data.len()).sum();
    for prepare in [OpenBackup::download_and_verify, OpenBackup::permit_for_new_volume] {
        lab.state().bucket.bytes_sent = 0;
        let mut backup = lab.open(None).unwrap();
        prepare(&mut backup, &|warning| panic!("{warning}")).unwrap();
        backup.volumes[0].scan(&mut |_| Ok(())).unwrap();
        let sent = lab.state().bucket.bytes_sent;
        assert!((12 << 20..=stored).contains(&sent), "{sent} of {stored}");
    }
}

#[test]
fn chain_ends_at_its_length_and_at_its_age() {
    assert_eq!(Lab { settings: "max_chain_backups=2", ..Lab::default() }.back_up(3).state().kinds, "FiF");
    for (settings, days, kinds) in [("", 13, "Fi"), ("", 14, "FF"), ("max_chain_days=20", 14, "Fi")] {
        assert_eq!(Lab { settings, age: days * DAY, ..Lab::default() }.back_up(2).state().kinds, kinds);
    }
}

#[test]
fn lifecycle_rule_is_reported_and_never_takes_the_chain_of_the_last_backup() {
    let lab = Lab::default();
    lab.state().bucket.lifetime = Some(6 * DAY);
    for day in 1..=10 {
        lab.try_backup().unwrap();
        lab.state().bucket.now += DAY;
        assert_eq!(lab.restore(None).unwrap(), day);
    }
    assert_eq!(lab.state().kinds, "FiiFiiFiiF");
    lab.assert_said(
        "until 1970-01-07 00:00:00 UTC, when a lifecycle rule of the bucket deletes s3://vault/data/000001",
    );
}

#[test]
fn index_does_not_hide_a_missing_or_truncated_image_and_a_damaged_manifest_loses_nothing() {
    let before = Lab::default().back_up(3);
    for (part, is_deleted, kinds) in
        [("1/volume", true, "FiiF"), ("2/volume", false, "FiiF"), ("manifest", false, "Fiii")]
    {
        let lab = before.fork();
        lab.state().bucket.objects.retain(|key, object| {
            object.data.truncate(if key.contains(part) { 99 } else { usize::MAX });
            !is_deleted || !key.contains(part)
        });
        assert_eq!(lab.clone().back_up(1).restore(None).unwrap(), 4);
        assert_eq!(lab.state().kinds, kinds);
    }
}

#[test]
fn chain_in_an_archive_class_continues_and_is_not_called_damaged() {
    let lab = Lab { settings: "storage_class=GLACIER", ..Lab::default() }.back_up(2);
    assert_eq!(Failure::of(&lab.restore(None).unwrap_err()), Failure::Archived);
    assert!(Lab { keep: Some(1), ..lab.clone() }.try_backup().is_err());
    lab.assert_said("omit --keep");
    lab.state().bucket.objects.values_mut().for_each(|it| it.is_archived = false);
    assert_eq!(lab.restore(Some(BackupId::untagged(2))).unwrap(), 2);
    assert_eq!(lab.state().kinds, "FiF");
}

#[test]
fn token_that_expires_at_any_request_is_renewed() {
    for at in 0..11 {
        let lab = Lab { settings: "aws_session_token=first\nmax_attempts=1", uses_parts: true, ..Lab::default() };
        let server = lab.clone();
        let transport: Transport = Box::new(move |request| {
            let bucket = &mut server.state().bucket;
            let is_expired = bucket.requests >= at && request.headers()["x-amz-security-token"] == "first";
            Ok(if is_expired { refusal(400, "ExpiredToken") } else { bucket.serve(&request) })
        });
        lab.back_up_to(&lab.directory(transport)).unwrap();
        assert_eq!(lab.state().output, "");
    }
}

#[test]
fn chain_without_tags_continues_is_marked_and_expires() {
    let lab = Lab { keep: Some(3), ..Lab::default() };
    let temporary = tempfile::tempdir().unwrap();
    for path in ["000001/volume-0.qcow2", "000002/volume-0.qcow2"] {
        lab.back_up_to(&BackupDirectory::open(Location::Directory(temporary.path().into())).unwrap()).unwrap();
        lab.state().bucket.put(
            &format!("data/{path}"),
            std::fs::read(temporary.path().join(path)).unwrap().into(),
            false,
        );
    }
    assert_eq!(lab.clone().back_up(1).restore(None).unwrap(), 3);
    assert!(lab.state().bucket.objects.keys().any(|key| key.starts_with("data/000002/continued-by.")));
    assert!(lab.clone().back_up(3).state().bucket.objects.keys().all(|key| key.as_str() > "data/000004"));
    assert_eq!(lab.state().kinds, "FiiFii");
}

#[test]
fn trial_fails_exactly_if_a_backup_would() {
    for (settings, keep, is_write_once, warnings) in [
        ("", None, false, None),
        ("server_side_encryption=AES256", Some(1), false, Some(0)),
        ("server_side_encryption=AES256", None, true, Some(0)),
        ("server_side_encryption=AES256", Some(9), true, Some(1)),
        ("server_side_encryption=AES256\nstorage_class=GLACIER", None, false, Some(0)),
        ("server_side_encryption=AES256\nstorage_class=GLACIER", Some(1), false, None),
    ] {
        let lab = Lab { settings, keep, ..Lab::default() };
        lab.state().bucket = Bucket { is_write_once, needs_encryption: true, ..Bucket::default() };
        let tried = super::super::trial::run(lab.client(lab.transport()), "data/", &Job { keep, ..Job::default() });
        assert_eq!(tried.ok().map(|it| it.len()), warnings, "{settings}");
        assert_eq!(lab.state().bucket.objects.len(), usize::from(is_write_once));
        assert_eq!(lab.try_backup().and_then(|()| lab.try_backup()).is_ok(), warnings.is_some(), "{settings}");
    }
}

#[test]
fn trial_refuses_checks_of_an_archive_class() {
    for (settings, is_accepted) in [("", true), ("storage_class=GLACIER", false)] {
        let lab = Lab { settings, ..Lab::default() };
        let job = Job { has_checks: true, ..Job::default() };
        assert_eq!(super::super::trial::run(lab.client(lab.transport()), "data/", &job).is_ok(), is_accepted);
    }
}

#[test]
fn check_passes_if_keep_replaces_the_chain_at_any_request() {
    let before = Lab::default().back_up(2);
    let after = Lab { keep: Some(1), ..before.fork() }.back_up(1);
    before.state().bucket.requests = 0;
    check_resource(&before.directory(before.transport())).unwrap();
    let requests = std::mem::take(&mut before.state().bucket.requests);
    for at in 0..requests {
        let old = before.fork();
        let new = after.clone();
        let transport: Transport = Box::new(move |request| {
            let server = if old.state().bucket.requests < at { &old } else { &new };
            Ok(server.state().bucket.serve(&request))
        });
        let entries = check_resource(&before.directory(transport)).unwrap();
        assert!(entries.len() == 1 && entries[0].problem.is_none(), "{at}: {entries:?}");
    }
}

#[test]
fn check_reports_a_lost_manifest_until_the_next_backup_but_not_a_running_writer() {
    let problems = |lab: &Lab| {
        let entries = check_resource(&lab.directory(lab.transport())).unwrap();
        entries.iter().filter(|it| it.problem.is_some()).count()
    };
    for (count, lost) in [(1, "manifest"), (2, "2/manifest"), (3, "manifest")] {
        let lab = Lab::default().back_up(count);
        lab.state().bucket.objects.retain(|key, _| !key.contains(lost));
        assert_eq!(problems(&lab), 1);
        assert_eq!(problems(&lab.fork().back_up(1)), 0);
        let reported = lab.state().reported.clone();
        for (id, _) in reported {
            lab.state().bucket.put(&format!("data/{}", id.path(FileKind::Begun)), "".into(), false);
        }
        assert_eq!(problems(&lab), 0);
    }
}

#[test]
fn restore_takes_an_older_backup_only_by_name_if_the_newest_has_lost_its_manifest() {
    let lab = Lab::default().back_up(2);
    lab.state().bucket.objects.retain(|key, _| !key.contains("2/manifest"));
    let choose = |is_latest| {
        let directory = lab.directory(lab.transport());
        let id = directory.latest().unwrap().unwrap();
        OpenBackup::open(directory, id, is_latest, Identities::default()).unwrap().check_is_unambiguous()
    };
    assert!(choose(true).unwrap_err().to_string().contains("has no manifest"));
    choose(false).unwrap();
}

#[test]
fn check_reports_a_lost_manifest_in_a_write_once_bucket() {
    let lab = Lab::default();
    lab.state().bucket.is_write_once = true;
    let lab = lab.back_up(2);
    let passes = || check_resource(&lab.directory(lab.transport())).unwrap().iter().all(|it| it.problem.is_none());
    assert!(passes());
    lab.state().bucket.objects.retain(|key, _| !key.contains("2/manifest"));
    assert!(!passes());
}

#[test]
fn keep_spares_the_chain_of_a_restore_until_that_ends_or_its_marker_is_an_hour_old() {
    for prepare in [OpenBackup::download_and_verify, OpenBackup::permit_for_new_volume] {
        let lab = Lab { keep: Some(1), ..Lab::default().back_up(2) };
        let mut backup = lab.open(None).unwrap();
        prepare(&mut backup, &|warning| panic!("{warning}")).unwrap();
        lab.state().bucket.now += 3599;
        assert_eq!(lab.clone().back_up(2).restore(Some(BackupId::untagged(2))).unwrap(), 2);
        let killed = lab.fork();
        killed.state().bucket.now += 2;
        drop(backup);
        for lab in [lab, killed] {
            assert_eq!(lab.back_up(1).state().bucket.objects.len(), 2);
        }
    }
}

#[test]
fn full_bucket_gets_room_only_from_backups_beyond_keep() {
    for (keep, status, code, latest) in
        [(1, 507, "Full", 4), (1, 403, "QuotaExceeded", 4), (2, 507, "Full", 2), (1, 403, "AccessDenied", 2)]
    {
        let lab = Lab { keep: Some(keep), ..Lab { is_full: true, ..Lab::default() }.back_up(2) };
        let server = lab.clone();
        let transport: Transport = Box::new(move |request| {
            let bucket = &mut server.state().bucket;
            let has_first = bucket.objects.keys().any(|key| key.starts_with("data/000001/"));
            Ok(if has_first && request.method() == "PUT" { refusal(status, code) } else { bucket.serve(&request) })
        });
        assert_eq!(lab.back_up_to(&lab.directory(transport)).is_ok(), latest == 4, "{keep} {code}");
        assert_eq!(lab.restore(None).unwrap(), latest);
    }
}

#[test]
fn error_of_a_full_bucket_names_the_marker_of_a_restore() {
    let lab = Lab { keep: Some(1), ..Lab::default().back_up(1) };
    let mut backup = lab.open(None).unwrap();
    backup.permit_for_new_volume(&|warning| panic!("{warning}")).unwrap();
    let server = lab.clone().back_up(1);
    let transport: Transport = Box::new(move |request| {
        Ok(if request.method() == "PUT" { refusal(507, "Full") } else { server.state().bucket.serve(&request) })
    });
    assert!(lab.back_up_to(&lab.directory(transport)).is_err());
    lab.assert_said("if no restore is running, delete s3://vault/data/restoring-000001.");
}
