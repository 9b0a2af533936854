//! Asks the daemon for the size of an NBD export, with `NBD_OPT_INFO`, which does not open the export.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::time::timeout;

const GREETING_BYTES: usize = 18;
const FIXED_NEWSTYLE: u32 = 1;
const OPTION_MAGIC: &[u8] = b"IHAVEOPT";
const OPTION_INFO: u32 = 6;
const REPLY_INFO: u32 = 3;

/// A reply holds at most a name or a message of 4096 bytes.
const REPLY_BYTES_MAX: u32 = 8192;

/// Returns the size in bytes.
pub(super) async fn query(socket: &Path, export: &str, limit: Duration) -> io::Result<u64> {
    let length = u32::try_from(export.len()).map_err(io::Error::other)?;
    let [flags, option, option_bytes, name_bytes] =
        [FIXED_NEWSTYLE, OPTION_INFO, length + 6, length].map(u32::to_be_bytes);
    let request = [&flags[..], OPTION_MAGIC, &option, &option_bytes, &name_bytes, export.as_bytes(), &[0, 0]].concat();
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.read_exact(&mut [0; GREETING_BYTES]).await?;
        stream.write_all(&request).await?;
        read_size(&mut stream).await
    };
    timeout(limit, exchange).await?
}

async fn read_size(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<u64> {
    loop {
        // The magic and the option.
        stream.read_exact(&mut [0; 12]).await?;
        let (kind, bytes) = (stream.read_u32().await?, stream.read_u32().await?);
        let mut data = vec![0; bytes.min(REPLY_BYTES_MAX) as usize];
        stream.read_exact(&mut data).await?;
        match (kind, data.as_slice()) {
            (REPLY_INFO, [0, 0, rest @ ..]) => {
                return rest.first_chunk().copied().map(u64::from_be_bytes).ok_or(io::ErrorKind::InvalidData.into());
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
            let replies = [reply(REPLY_INFO, &[&[0, 2][..], &other].concat()), reply(REPLY_INFO, &export)].concat();
            let mut received = &replies[..replies.len().saturating_sub(missing)];
            proptest::prop_assert_eq!(wait(read_size(&mut received)).ok(), (missing == 0).then_some(size));
            proptest::prop_assert!(wait(read_size(&mut &reply(1 << 31 | 6, &export)[..])).is_err());
        }
    }
}
