//! Replaces `encryption` in the build of `cargo demo`, and refuses every key and encrypted file.

use std::io::{self, Write};
use std::path::Path;

use anyhow::{Result, ensure};
use shimai_model::demo_build::NotInDemoBuild;

use super::store::Input;

/// Refuses the value of `--encrypt-to`.
pub fn read_recipients(_argument: &str) -> Result<Vec<String>> {
    Err(NotInDemoBuild::Encryption.into())
}

/// Fails unless the list is empty, which means no encryption.
pub fn check_recipients(keys: &[String]) -> Result<()> {
    ensure!(keys.is_empty(), NotInDemoBuild::Encryption);
    Ok(())
}

pub(super) fn encrypt(_keys: &[String], _output: &mut dyn Write) -> Result<Encrypted> {
    Err(NotInDemoBuild::Encryption.into())
}

/// The writer of an encrypted file. It has no value, so no data can be stored unencrypted in its place.
pub(super) enum Encrypted {}

impl Encrypted {
    pub(super) fn finish(self) -> io::Result<()> {
        match self {}
    }
}

impl Write for Encrypted {
    fn write(&mut self, _bytes: &[u8]) -> io::Result<usize> {
        match *self {}
    }

    fn flush(&mut self) -> io::Result<()> {
        match *self {}
    }
}

/// The secret keys of `--identity`: none.
#[derive(Default)]
pub struct Identities(());

impl Identities {
    /// Fails if a file is given.
    pub fn read(path: Option<&Path>) -> Result<Self> {
        ensure!(path.is_none(), NotInDemoBuild::Encryption);
        Ok(Self(()))
    }

    pub(super) fn is_empty(&self) -> bool {
        true
    }

    pub(super) fn decrypt(&self, _file: Box<dyn Input>) -> Result<Box<dyn Input>> {
        Err(NotInDemoBuild::Encryption.into())
    }
}
