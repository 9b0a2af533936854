//! Asks the daemon for the size and the flags of an NBD export, and opens one for the kernel.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

use shimai_io::nbd_device::NbdConnection;

const GREETING_BYTES: usize = 18;
const FIXED_NEWSTYLE: u32 = 1;
const OPTION_MAGIC: &[u8] = b"IHAVEOPT";
const OPTION_INFO: u32 = 6;
const OPTION_GO: u32 = 7;
const REPLY_ACK: u32 = 1;
const REPLY_INFO: u32 = 3;

/// A reply holds at most a name or a message of 4096 bytes.
const REPLY_BYTES_MAX: u32 = 8192;

const FLAG_READ_ONLY: u16 = 1 << 1;
const FLAG_ROTATIONAL: u16 = 1 << 4;
const FLAG_SEND_TRIM: u16 = 1 << 5;

/// What the server says about an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExportInfo {
    /// The size.
    pub bytes: u64,
    flags: u16,
}

impl ExportInfo {
    /// Whether the export refuses writes.
    #[must_use]
    pub fn is_read_only(self) -> bool {
        self.flags & FLAG_READ_ONLY != 0
    }

    /// Whether seeks are slow.
    #[must_use]
    pub fn is_rotational(self) -> bool {
        self.flags & FLAG_ROTATIONAL != 0
    }

    /// Whether the export takes trims.
    #[must_use]
    pub fn may_trim(self) -> bool {
        self.flags & FLAG_SEND_TRIM != 0
    }
}

/// Returns the size in bytes.
pub(super) async fn query(socket: &Path, export: &str, limit: Duration) -> io::Result<u64> {
    Ok(describe_export(socket, export, limit).await?.bytes)
}

/// Asks about an export without opening it.
///
/// # Errors
/// The server cannot be reached, or its reason for a refusal.
pub async fn describe_export(socket: &Path, export: &str, limit: Duration) -> io::Result<ExportInfo> {
    Ok(timeout(limit, negotiate(socket, OPTION_INFO, export)).await??.1)
}

/// Opens an export for the kernel's driver.
///
/// # Errors
/// As for [`describe_export`].
pub async fn open_export(socket: &Path, export: &str, limit: Duration) -> io::Result<NbdConnection> {
    let (stream, ExportInfo { bytes, flags }) = timeout(limit, negotiate(socket, OPTION_GO, export)).await??;
    Ok(NbdConnection { socket: stream.into_std()?.into(), bytes, flags })
}

async fn negotiate(socket: &Path, option: u32, export: &str) -> io::Result<(UnixStream, ExportInfo)> {
    let length = u32::try_from(export.len()).map_err(io::Error::other)?;
    let [flags, option, option_bytes, name_bytes] = [FIXED_NEWSTYLE, option, length + 6, length].map(u32::to_be_bytes);
    let request = [&flags[..], OPTION_MAGIC, &option, &option_bytes, &name_bytes, export.as_bytes(), &[0, 0]].concat();
    let mut stream = UnixStream::connect(socket).await?;
    stream.read_exact(&mut [0; GREETING_BYTES]).await?;
    stream.write_all(&request).await?;
    read_info(&mut stream).await.map(|info| (stream, info))
}

/// Reads all replies to the option.
async fn read_info(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<ExportInfo> {
    let mut info = None;
    loop {
        // The magic and the option.
        stream.read_exact(&mut [0; 12]).await?;
        let kind = stream.read_u32().await?;
        let bytes = stream.read_u32().await?;
        let mut data = vec![0; bytes.min(REPLY_BYTES_MAX) as usize];
        stream.read_exact(&mut data).await?;
        match (kind, data.as_slice()) {
            (REPLY_ACK, []) => return info.ok_or(io::ErrorKind::InvalidData.into()),
            (REPLY_INFO, [0, 0, size @ .., high, low]) => {
                let flags = u16::from_be_bytes([*high, *low]);
                info = size.try_into().ok().map(|size| ExportInfo { bytes: u64::from_be_bytes(size), flags });
            }
            (REPLY_INFO, _) if bytes <= REPLY_BYTES_MAX => {}
            _ => return Err(io::Error::other(String::from_utf8_lossy(&data).into_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::{Config, RngSeed};

    use super::*;
    use crate::agents::tests::wait;

    fn reply(kind: u32, data: &[u8]) -> Vec<u8> {
        [&[0; 12][..], &kind.to_be_bytes(), &u32::try_from(data.len()).unwrap().to_be_bytes(), data].concat()
    }

    proptest::proptest! {
        #![proptest_config(Config { rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn size_is_read_only_from_a_complete_reply(size: u64, other: [u8; 9], missing in 0_usize..64) {
            let export = [&[0, 0][..], &size.to_be_bytes(), &[0, 1]].concat();
            let other = reply(REPLY_INFO, &[&[0, 2][..], &other].concat());
            let replies = [other, reply(REPLY_INFO, &export), reply(REPLY_ACK, &[])].concat();
            let mut received = &replies[..replies.len().saturating_sub(missing)];
            let expected = (missing == 0).then_some(ExportInfo { bytes: size, flags: 1 });
            proptest::prop_assert_eq!(wait(read_info(&mut received)).ok(), expected);
            proptest::prop_assert!(wait(read_info(&mut &reply(1 << 31 | 6, &export)[..])).is_err());
        }
    }
}
