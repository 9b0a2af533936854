//! Deletes named backups in every order, and at every step of an upload.

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::named::{checkpoint, deletion, find};

impl Lab {
    /// Uploads the snapshot whose name is its version, and returns whether the backup is incremental.
    fn upload(&self, transport: Transport, version: u8) -> Result<bool> {
        let day = clock::time_of_day().as_secs() - 3600;
        if self.state().checkpoints.is_empty() {
            self.state().checkpoints = (0..9).map(|it| checkpoint(&it.to_string(), day + it, true)).collect();
        }
        let known = self.state().checkpoints.clone();
        let directory = self.directory(transport);
        let own = known[usize::from(version)];
        let mut identity = DataIdentity { volume_id: Some(1), ..DataIdentity::default() };
        identity.snapshots.insert(version.to_string(), own.0);
        identity.description.snapshot = Some(version.to_string());
        let to = self.destination(&directory, &identity, &drop);
        let next = NextBackup::plan(&to, &known, false)?;
        let since = known.iter().position(|it| Some(*it) == next.since()).unwrap_or(0) as u8;
        next.write(own, &|_| Ok(Volume { version, since })).map(|_| since > 0)
    }

    fn with_chain(length: u8) -> Self {
        let lab = Self::default();
        (1..=length).for_each(|version| assert_eq!(lab.upload(lab.transport(), version).unwrap(), version > 1));
        lab
    }

    fn delete(&self, version: u8) {
        deletion::delete(&self.directory(self.transport()), &version.to_string()).unwrap();
    }

    /// Whether a backup exists. If so, it must restore its data.
    fn has(&self, version: u8) -> bool {
        let Some(id) = find(&self.directory(self.transport()), &version.to_string()).unwrap() else { return false };
        let mut found = [0; 3];
        let mut record = |piece: Piece<'_>| {
            if let Piece::Data(at, data) = piece {
                found[(at / CLUSTER_BYTES) as usize] = data[0];
            }
            Ok(())
        };
        self.open(Some(id)).unwrap().volumes[0].scan(&mut record).unwrap();
        assert_eq!(found, Volume::first_bytes(version));
        true
    }

    /// A transport that calls `allows` with the number of each request first, and fails if that returns false.
    fn intercepted(&self, allows: impl Fn(&Self, usize) -> bool + Send + Sync + 'static) -> Transport {
        let lab = self.clone();
        let count = AtomicUsize::new(0);
        Box::new(move |request| match allows(&lab, count.fetch_add(1, Ordering::Relaxed)) {
            true => Ok(lab.state().bucket.serve(&request)),
            false => Err(io::ErrorKind::ConnectionReset.into()),
        })
    }

    fn assert_empty(&self) {
        let bucket = &self.state().bucket;
        assert_eq!(Vec::from_iter(bucket.objects.keys().chain(bucket.uploads.keys())), [""; 0]);
    }
}

#[test]
fn stored_names_of_a_deleted_backup_are_recognized() {
    let (tag, kind) = parse_file_name("deleted.6b391f65e306928300000001").unwrap();
    assert_eq!((tag.unwrap().checkpoint, kind), (checkpoint("123456789", 0x6b39_1f65, true).0, FileKind::Deleted));
}

#[test]
fn deletion_in_any_order_keeps_the_other_backups_and_ends_with_an_empty_bucket() {
    let chain = Lab::with_chain(3);
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let lab = chain.fork();
        for (step, version) in order.into_iter().enumerate() {
            lab.delete(version);
            assert_eq!(order.map(|it| lab.has(it)), [0, 1, 2].map(|it| it > step), "{order:?}");
        }
        lab.assert_empty();
    }
}

#[test]
fn keep_spares_named_backups_with_their_chain_and_deletes_the_others() {
    let lab = Lab { keep: Some(1), is_full: true, ..Lab::with_chain(2) };
    lab.delete(1);
    let lab = lab.back_up(2);
    lab.assert_said("old backups deleted: 1");
    lab.assert_said("nor those that they need: 000001-000002");
    assert!(lab.has(2));
}

#[test]
fn deleted_chain_goes_once_the_next_one_has_begun() {
    let lab = Lab { settings: "max_chain_backups=2", ..Lab::with_chain(2) };
    assert!(!lab.upload(lab.transport(), 3).unwrap());
    [1, 2].into_iter().for_each(|it| lab.delete(it));
    assert!(lab.has(3) && lab.state().bucket.objects.keys().all(|it| it.starts_with("data/000003/")));
}

#[test]
fn upload_whose_parent_is_deleted_at_any_step_restores_or_does_not_exist() {
    let chain = Lab::with_chain(1);
    for step in 0.. {
        let lab = chain.fork();
        let transport = lab.intercepted(move |lab, request| {
            if request == step {
                lab.delete(1);
            }
            true
        });
        let is_written = lab.upload(transport, 2).is_ok();
        assert_eq!(lab.has(2), is_written, "{step}");
        if lab.has(1) {
            break;
        }
        lab.delete(2);
        lab.assert_empty();
    }
}

#[test]
fn upload_that_is_killed_at_any_step_is_repeated_continued_and_deleted() {
    let chain = Lab { uses_parts: true, ..Lab::with_chain(1) };
    for step in 0.. {
        let lab = chain.fork();
        if lab.upload(lab.intercepted(move |_, request| request < step), 2).is_ok() {
            break;
        }
        assert!(lab.has(2) || lab.upload(lab.transport(), 2).unwrap());
        assert!(lab.upload(lab.transport(), 3).unwrap());
        [2, 1].into_iter().for_each(|it| lab.delete(it));
        assert!(lab.has(3), "{step}");
        lab.delete(3);
        lab.assert_empty();
    }
}

#[test]
fn deletion_that_is_killed_at_any_step_is_finished_by_its_repetition() {
    let chain = Lab::with_chain(2);
    chain.delete(1);
    for step in 0.. {
        let lab = chain.fork();
        if deletion::delete(&lab.directory(lab.intercepted(move |_, request| request < step)), "2").is_ok() {
            break;
        }
        lab.upload(lab.transport(), 3).unwrap();
        lab.delete(2);
        assert_eq!([1, 2, 3].map(|it| lab.has(it)), [false, false, true], "{step}");
        lab.delete(3);
        lab.assert_empty();
    }
}
