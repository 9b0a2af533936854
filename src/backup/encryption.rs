//! The keys of encrypted backups, which are files in the `age` format. Taking a backup needs only public keys.
//!
//! Invariant: no message quotes a key or a line of a key file.

use std::io::{self, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, Recipient, pq, x25519};
use anyhow::{Context, Result, anyhow, ensure};
use shimai_io::files;
use shimai_model::encoding::decode;

use super::key_file;
use super::store::Input;

/// A schedule stores its keys in the cluster log.
const RECIPIENTS_MAX: usize = 16;

/// The public keys that a value of `--encrypt-to` stands for: itself, or the lines of that file.
pub fn read_recipients(argument: &str) -> Result<Vec<String>> {
    let is_key = argument.trim().starts_with("age1") || is_ssh(argument) || is_secret(argument);
    // The error of a lookup would print the argument, which may be a secret key.
    let text = match is_key && !files::exists(argument.as_ref()).unwrap_or(false) {
        true => argument.to_owned(),
        false => {
            key_file::read(argument.as_ref()).context("--encrypt-to needs an age public key, or a file of such keys")?
        }
    };
    let keys: Vec<String> = key_file::lines(&text).map(|(_, line)| line.to_owned()).collect();
    ensure!(!keys.is_empty(), "--encrypt-to needs an age public key, or a file of such keys");
    check_recipients(&keys).map(|()| keys)
}

/// Fails unless a backup can be encrypted to these keys. An empty list means no encryption.
pub fn check_recipients(keys: &[String]) -> Result<()> {
    if keys.is_empty() { Ok(()) } else { encrypt(keys, &mut io::sink()).map(drop) }
}

pub(super) fn encrypt<'a>(keys: &[String], output: &'a mut dyn Write) -> Result<StreamWriter<&'a mut dyn Write>> {
    ensure!(keys.len() <= RECIPIENTS_MAX, "a backup can be encrypted to at most {RECIPIENTS_MAX} keys");
    let recipients = keys.iter().map(|key| parse_recipient(key)).collect::<Result<Vec<_>>>()?;
    let encryptor = Encryptor::with_recipients(recipients.iter().map(|it| &**it));
    Ok(encryptor
        .ok()
        .context("age cannot combine these keys; give only classic keys, or only post-quantum ones")?
        .wrap_output(output)?)
}

#[expect(deprecated, reason = "the `age` of Debian 12 has only classic keys")]
pub(super) fn parse_recipient(key: &str) -> Result<Box<dyn Recipient>> {
    ensure!(!is_secret(key), "--encrypt-to was given a secret key; `age-keygen -y FILE` prints its public key");
    ensure!(!is_ssh(key), SshKey);
    match (key.parse::<x25519::Recipient>(), key.parse::<pq::Recipient>()) {
        (Ok(key), _) => Ok(Box::new(key)),
        (_, Ok(key)) => Ok(Box::new(key)),
        _ => {
            Err(anyhow!("invalid public key for --encrypt-to: expected one from `age-keygen`, which begins with age1"))
        }
    }
}

/// SSH keys would need the crate `rsa`, whose decryption is not constant-time, and the `age` crate has deprecated them.
#[derive(Debug, thiserror::Error)]
#[error("backups do not support SSH keys; make a key with `age-keygen`")]
struct SshKey;

fn is_ssh(text: &str) -> bool {
    let words = Vec::from_iter(text.split_whitespace().take(2));
    matches!(words[..], ["ssh-ed25519" | "ssh-rsa", _] | ["-----BEGIN", "OPENSSH" | "RSA"])
}

/// Reads a file of secret keys, or standard input for `-`. The program `age` asks for the passphrase of an encrypted file.
fn read_identity_file(path: &Path) -> Result<String> {
    if path == Path::new("-") {
        return Ok(key_file::text_of(&decode(&files::read_standard_input()?))?);
    }
    let decoded = decode(&files::read(path)?);
    let words = Vec::from_iter(decoded.lossy().split_whitespace().take(2));
    if !matches!(words[..], ["age-encryption.org/v1", _] | ["-----BEGIN", "AGE"]) {
        return Ok(key_file::text_of(&decoded)?);
    }
    let output = Command::new("age").args(["--decrypt", "--"]).arg(path).stderr(Stdio::inherit()).output();
    let output = output.context("the file has a passphrase, which needs the program age; install it")?;
    ensure!(output.status.success(), "age has not decrypted the file; enter its passphrase on a terminal");
    Ok(key_file::text_of(&decode(&output.stdout))?)
}

fn is_secret(text: &str) -> bool {
    text.to_ascii_uppercase().contains("AGE-SECRET-KEY-")
}

/// The secret keys of `--identity`.
#[derive(Default)]
pub(crate) struct Identities(Vec<Box<dyn Identity>>);

impl Identities {
    pub(crate) fn read(path: Option<&Path>) -> Result<Self> {
        let Some(path) = path else { return Ok(Self::default()) };
        ensure!(
            files::exists(path).unwrap_or(false) || !is_secret(&path.to_string_lossy()),
            "--identity needs the path of a file, and not the key itself"
        );
        let name = || path.display().to_string();
        Self::parse(&read_identity_file(path).with_context(name)?).with_context(name)
    }

    pub(super) fn parse(text: &str) -> Result<Self> {
        ensure!(!is_ssh(text), SshKey);
        let mut keys = Vec::<Box<dyn Identity>>::new();
        for (number, line) in key_file::lines(text) {
            keys.push(match (line.parse::<x25519::Identity>(), line.parse::<pq::Identity>()) {
                (Ok(key), _) => Box::new(key),
                (_, Ok(key)) => Box::new(key),
                _ => return Err(anyhow!("line {number} is not a secret key from `age-keygen`")),
            });
        }
        ensure!(!keys.is_empty(), "the file has no secret key");
        Ok(Self(keys))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn decrypt(&self, file: Box<dyn Input>) -> Result<Box<dyn Input>> {
        ensure!(!self.is_empty(), "the backup is encrypted; give the file of its secret key with --identity");
        match Decryptor::new(file).and_then(|file| file.decrypt(self.0.iter().map(|it| &**it))) {
            Ok(plain) => Ok(Box::new(plain)),
            Err(DecryptError::NoMatchingKeys) => Err(anyhow!("the backup was not encrypted to a key of --identity")),
            Err(DecryptError::Io(error)) => Err(error.into()),
            Err(_) => Err(anyhow!("the header of the encrypted file is damaged")),
        }
    }
}
