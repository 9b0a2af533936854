//! What is known about an image without reading its data. `docs/dev/disk-formats.md` has the layouts.

use bytes::{Buf, BufMut};
use crc32c::{crc32c, crc32c_append};
use serde::{Deserialize, Serialize};
use shimai_control::identity::Description;

use super::origin::Origin;
use super::qcow2::ImageLabel;
use super::requests::RestoredFrom;

const DESCRIPTION_MAGIC: &[u8] = b"shmd";

/// The header of an image. An encrypted image has it in a JSON file too, because the nodes have no secret key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) label: ImageLabel,
    /// `None` if it is absent or damaged. The data can be restored without it, and without the description.
    pub(super) origin: Option<Origin>,
    pub(super) description: Option<Description>,
    /// The size of the stored file.
    pub(super) file_bytes: u64,
    pub(super) encryption: Option<Encryption>,
}

/// How an image is encrypted.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Encryption {
    /// The public keys, sorted.
    pub(super) recipients: Vec<String>,
    /// The CRC-32C of the encrypted file.
    pub(super) checksum: u32,
}

impl Header {
    pub(super) fn recipients(&self) -> &[String] {
        self.encryption.as_ref().map_or(&[], |it| &it.recipients)
    }
}

/// The description in an image.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct StoredDescription {
    #[serde(flatten)]
    pub(super) description: Description,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) restored_from: Option<RestoredFrom>,
}

pub(super) fn encode_description(description: &StoredDescription) -> Vec<u8> {
    let json = serde_json::to_vec(description).expect("a description has only string keys");
    let mut bytes = DESCRIPTION_MAGIC.to_vec();
    bytes.put_u32(json.len() as u32);
    bytes.put_u32(crc32c(&json));
    [bytes, json].concat()
}

pub(super) fn decode_description(bytes: &[u8]) -> Option<StoredDescription> {
    let mut rest = bytes.strip_prefix(DESCRIPTION_MAGIC)?;
    let length = rest.try_get_u32().ok()?;
    let sum = rest.try_get_u32().ok()?;
    serde_json::from_slice(rest.get(..length as usize).filter(|json| crc32c(json) == sum)?).ok()
}

/// Passes bytes on to `output`, and computes their number and their checksum.
pub(super) struct Checksummed<W> {
    output: W,
    pub(super) bytes: u64,
    pub(super) checksum: u32,
}

impl<W> Checksummed<W> {
    pub(super) const fn new(output: W) -> Self {
        Self { output, bytes: 0, checksum: 0 }
    }
}

impl<W: std::io::Write> std::io::Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let count = self.output.write(bytes)?;
        (self.bytes, self.checksum) = (self.bytes + count as u64, crc32c_append(self.checksum, &bytes[..count]));
        super::activity::record();
        Ok(count)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.output.flush()
    }
}
