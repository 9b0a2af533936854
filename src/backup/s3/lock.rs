//! The object `lock`, which shows that a backup is being written. Its owner rewrites it every few seconds.
//!
//! Another writer takes it over after seeing no change for a whole lease, so no clocks are compared. The lock keeps running uploads
//! from being cleaned up. Finished backups do not depend on it, because conditional writes protect them.

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use shimai_io::{clock, random::random_u64};

use super::client::{Client, IF_ABSENT, S3Error, unless_missing};
use crate::{Output, activity};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
const LEASE_SECONDS: u8 = 30;

/// The contents of the object.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Lease {
    owner: u64,
    renewals: u64,
    seconds: u8,
}

/// The object, as one writer uses it.
#[derive(Clone)]
struct LockObject {
    client: Arc<Client>,
    key: String,
    owner: u64,
}

impl LockObject {
    /// The lease and the ETag. A `lock` that was copied from a directory is empty, and has expired.
    fn read(&self) -> Result<Option<(Lease, String)>, S3Error> {
        let (bucket, credentials) = self.client.access();
        let reply = self.client.send(bucket.get_object(credentials, &self.key), None, Bytes::new());
        let Some(reply) = unless_missing(reply)? else { return Ok(None) };
        let lease = serde_json::from_str(reply.text()).unwrap_or(Lease { owner: 0, renewals: 0, seconds: 0 });
        Ok(Some((lease, reply.header("etag")?.into())))
    }

    /// The ETag, if this writer has the lock.
    fn own_tag(&self) -> Result<Option<String>, S3Error> {
        Ok(self.read()?.filter(|(lease, _)| lease.owner == self.owner).map(|(_, tag)| tag))
    }

    /// Replaces the version `tag`, or creates the object. Returns false if the object is in another state.
    fn write(&self, tag: Option<&str>, renewals: u64) -> Result<bool, S3Error> {
        let text = serde_json::to_string(&Lease { owner: self.owner, renewals, seconds: LEASE_SECONDS })
            .expect("it has no map");
        match self.client.put(&self.key, Some(tag.map_or(IF_ABSENT, |tag| ("if-match", tag))), text) {
            Err(error) if error.has_status(412) || error.has_status(404) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Waits until the lock is free or has expired, and returns the ETag of an expired one.
    fn await_expiry(&self, report: &dyn Fn(Output)) -> Result<Option<String>> {
        let Some((lease, tag)) = self.read()? else { return Ok(None) };
        report(Output::Note(format!("waiting up to {} s for the lock of another backup to expire", lease.seconds)));
        for _ in 0..lease.seconds {
            clock::pause(Duration::from_secs(1));
            activity::record();
            match self.read()? {
                Some((current, _)) if current == lease => {}
                Some(_) => bail!("another backup is being written to this location"),
                None => return Ok(None),
            }
        }
        Ok(Some(tag))
    }
}

/// A lock that this process has taken. Dropping it deletes the object.
pub(super) struct Lock {
    object: LockObject,
    /// The thread ends when the sender is dropped.
    renewal: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Lock {
    pub(super) fn acquire(client: Arc<Client>, key: String, report: &dyn Fn(Output)) -> Result<Self> {
        let object = LockObject { client, key, owner: random_u64()? };
        // A write whose reply was lost fails when it is repeated, so only the check shows the outcome.
        object.write(object.await_expiry(report)?.as_deref(), 0)?;
        let mut lock = Self { object: object.clone(), renewal: None };
        lock.check()?;
        ensure!(
            !object.write(None, 0)?,
            "the S3 endpoint ignores If-None-Match, so two nodes could overwrite each other's backups; use a server with conditional writes"
        );
        let (sender, stop) = mpsc::channel();
        let renew = move || {
            for renewals in
                (1..).take_while(|_| stop.recv_timeout(RENEWAL_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout))
            {
                // The check before the commit finds out whether a failure has cost the lock.
                if let Ok(Some(tag)) = object.own_tag() {
                    let _ = object.write(Some(&tag), renewals);
                }
            }
        };
        lock.renewal = Some((sender, thread::Builder::new().name("s3-lock".into()).spawn(renew)?));
        Ok(lock)
    }

    /// Fails if another writer has the lock.
    pub(super) fn check(&self) -> Result<()> {
        ensure!(self.object.own_tag()?.is_some(), "another backup is being written to this location");
        Ok(())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.renewal.take() {
            drop(sender);
            let _ = thread.join();
        }
        if self.check().is_ok() {
            // A lock that stays expires.
            let _ = self.object.client.delete(&self.object.key);
        }
    }
}
