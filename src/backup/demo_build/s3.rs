//! Replaces `s3` in the build of `cargo demo`, and refuses every bucket.

use std::ffi::OsString;

use anyhow::Result;
use shimai_model::demo_build::NotInDemoBuild;

use super::store::Store;

pub(super) fn open(_bucket: &str, _prefix: &str) -> Result<Box<dyn Store>> {
    Err(NotInDemoBuild::S3.into())
}

/// The variables that a backup worker needs: none.
pub fn environment() -> impl Iterator<Item = (OsString, OsString)> {
    std::iter::empty()
}
