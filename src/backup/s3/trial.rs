//! Tries each kind of request that a backup needs, with one small object.

use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use shimai_io::date::date;
use shimai_io::random::random_u64;
use shimai_model::warning;

use super::client::Client;
use super::error::S3Error;
use super::upload::Upload;
use crate::{Job, Location, Output};

/// Fails unless this node can write the backups of `job` to a bucket. Reports the warnings as lines of the summary.
pub(crate) fn trial(bucket: &str, prefix: &str, job: &Job, report: &dyn Fn(Output)) -> Result<()> {
    // A policy or a lifecycle rule may apply only to the prefix of one volume.
    let own = if job.resource.is_empty() { prefix.to_owned() } else { format!("{prefix}{}/", job.resource) };
    let tried = run(super::connect(bucket)?, &own, job);
    let warnings = tried.context(Location::S3 { bucket: bucket.into(), prefix: own })?;
    warnings.into_iter().map(Output::Summary).for_each(report);
    Ok(())
}

/// Returns the warnings.
pub(super) fn run(mut client: Client, prefix: &str, job: &Job) -> Result<Vec<String>> {
    client.settings.always_uses_parts = true;
    let client = Arc::new(client);
    let key = format!("{prefix}trial.{:016x}", random_u64()?);
    let mut upload = Upload::new(Arc::clone(&client), key.clone(), true, 0);
    upload.append(key.as_bytes()).and_then(|_| upload.finish(&[])).context("cannot write a trial object")?;
    let checked = read_back(&client, &key, job).context("cannot read the trial object back");
    let deleted = client.delete(&key);
    let refusal = deleted
        .err()
        .filter(|_| job.keep.is_some())
        .map(|error| warning!(Cost, "WARNING: --keep fails for as long as the bucket refuses to delete: {error}"));
    Ok(client.settings.warnings.iter().cloned().chain(checked?).chain(refusal).collect())
}

/// Returns the warning about a lifecycle rule.
fn read_back(client: &Client, key: &str, job: &Job) -> Result<Option<String>> {
    ensure!(
        client.list(key, None)?.contains_key(""),
        "the bucket does not list a new object at once; use another server"
    );
    match client.read(key, 0..key.len() as u64) {
        Err(S3Error::Archived) => {
            ensure!(job.keep.is_none(), "--keep cannot verify backups in an archive class; omit it");
            ensure!(!job.has_checks, "--check-every cannot read backups in an archive class; omit it");
        }
        read => ensure!(read?.0 == key.as_bytes(), "the bucket has returned other data; check the server"),
    }
    let when = client.expiry(key)?.map(|it| date(it.at));
    Ok(when.map(|when| warning!(Existing, "WARNING: a lifecycle rule of the bucket deletes today's backups on {when}")))
}
