//! The hash functions behind `cram-hmac-alg`, `data-integrity-alg`, `csums-alg` and `verify-alg`.
//!
//! Names and result bytes are those of the Linux crypto API, because a kernel peer computes the same digests there.

use bytes::Bytes;
use crc::{CRC_16_T10_DIF, CRC_32_JAMCRC, Crc, Table};
use hmac::{KeyInit, Mac, SimpleHmac};
use md5::Md5;
use sha1::Sha1;
use sha2::digest::block_api::BlockSizeUser;
use sha2::{Digest, Sha224, Sha256, Sha384, Sha512};

use super::auth::KEY_BYTES_MAX;

static T10_DIF: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_T10_DIF);

/// The kernel's `crc32` starts from 0 and does not invert its result.
const KERNEL_CRC32: crc::Algorithm<u32> = crc::Algorithm { init: 0, check: 0x2dfd_2d88, ..CRC_32_JAMCRC };
static CRC32: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&KERNEL_CRC32);

/// A hash function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hash {
    Crc32c,
    Crc32,
    CrcT10Dif,
    Md5,
    Sha1,
    Sha224,
    Sha256,
    Sha384,
    Sha512,
}

impl Hash {
    pub const ALL: [Self; 9] = [
        Self::Crc32c,
        Self::Crc32,
        Self::CrcT10Dif,
        Self::Md5,
        Self::Sha1,
        Self::Sha224,
        Self::Sha256,
        Self::Sha384,
        Self::Sha512,
    ];

    /// Looks up an algorithm (`sha512`) or one of the kernel's drivers for it (`sha512-generic`, `crct10dif-pclmul`).
    pub fn from_name(name: &str) -> Option<Self> {
        let algorithm = name.split_once('-').map_or(name, |(algorithm, _)| algorithm);
        Self::ALL.into_iter().find(|hash| hash.name() == algorithm)
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Crc32c => "crc32c",
            Self::Crc32 => "crc32",
            Self::CrcT10Dif => "crct10dif",
            Self::Md5 => "md5",
            Self::Sha1 => "sha1",
            Self::Sha224 => "sha224",
            Self::Sha256 => "sha256",
            Self::Sha384 => "sha384",
            Self::Sha512 => "sha512",
        }
    }

    /// The size of a digest.
    pub const fn bytes(self) -> usize {
        match self {
            Self::CrcT10Dif => 2,
            Self::Crc32c | Self::Crc32 => 4,
            Self::Md5 => 16,
            Self::Sha1 => 20,
            Self::Sha224 => 28,
            Self::Sha256 => 32,
            Self::Sha384 => 48,
            Self::Sha512 => 64,
        }
    }

    /// Whether an HMAC can be built on it.
    pub const fn is_cryptographic(self) -> bool {
        !matches!(self, Self::Crc32c | Self::Crc32 | Self::CrcT10Dif)
    }

    /// The digest as it stands in packets. CRCs are little-endian.
    pub fn digest(self, data: &[u8]) -> Bytes {
        match self {
            Self::Crc32c => Bytes::copy_from_slice(&crc32c::crc32c(data).to_le_bytes()),
            Self::Crc32 => Bytes::copy_from_slice(&CRC32.checksum(data).to_le_bytes()),
            Self::CrcT10Dif => Bytes::copy_from_slice(&T10_DIF.checksum(data).to_le_bytes()),
            Self::Md5 => Bytes::copy_from_slice(&Md5::digest(data)),
            Self::Sha1 => Bytes::copy_from_slice(&Sha1::digest(data)),
            Self::Sha224 => Bytes::copy_from_slice(&Sha224::digest(data)),
            Self::Sha256 => Bytes::copy_from_slice(&Sha256::digest(data)),
            Self::Sha384 => Bytes::copy_from_slice(&Sha384::digest(data)),
            Self::Sha512 => Bytes::copy_from_slice(&Sha512::digest(data)),
        }
    }

    /// The HMAC of `message` under the first 64 bytes of `key`.
    ///
    /// # Panics
    /// If the hash is a CRC. The configuration refuses those for `cram-hmac-alg`.
    pub fn hmac(self, key: &[u8], message: &[u8]) -> Vec<u8> {
        fn compute<D: Digest + BlockSizeUser>(key: &[u8], message: &[u8]) -> Vec<u8> {
            let mac = SimpleHmac::<D>::new_from_slice(key).expect("HMAC takes keys of any length");
            mac.chain_update(message).finalize().into_bytes().to_vec()
        }
        let key = &key[..key.len().min(KEY_BYTES_MAX)];
        match self {
            Self::Md5 => compute::<Md5>(key, message),
            Self::Sha1 => compute::<Sha1>(key, message),
            Self::Sha224 => compute::<Sha224>(key, message),
            Self::Sha256 => compute::<Sha256>(key, message),
            Self::Sha384 => compute::<Sha384>(key, message),
            Self::Sha512 => compute::<Sha512>(key, message),
            Self::Crc32c | Self::Crc32 | Self::CrcT10Dif => panic!("a CRC cannot be used for an HMAC"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn digests_match_the_published_check_values() {
        for (name, data, start) in [
            ("crct10dif", "123456789", "dbd0"),
            ("crc32", "123456789", "882dfd2d"),
            ("crc32c", "123456789", "839206e3"),
            ("sha224", "abc", "23097d223405d822"),
            ("sha384", "abc", "cb00753f45a35e8b"),
            ("sha512", "abc", "ddaf35a193617aba"),
        ] {
            let digest = hex(&Hash::from_name(name).unwrap().digest(data.as_bytes()));
            assert!(digest.starts_with(start), "{name}: {digest}");
        }
        for hash in Hash::ALL {
            assert_eq!(hash.digest(b"x").len(), hash.bytes(), "{hash:?}");
        }
    }

    #[test]
    fn hmacs_match_rfc_4231() {
        for (hash, start) in
            [(Hash::Sha224, "a30e01098bc6dbbf"), (Hash::Sha384, "af45d2e376484031"), (Hash::Sha512, "164b7a7bfcf819e2")]
        {
            assert!(hex(&hash.hmac(b"Jefe", b"what do ya want for nothing?")).starts_with(start), "{hash:?}");
        }
    }

    #[test]
    fn driver_names_select_their_algorithm() {
        assert_eq!(Hash::from_name("crct10dif-pclmul"), Some(Hash::CrcT10Dif));
        assert_eq!(Hash::from_name("sha256-arm64-neon"), Some(Hash::Sha256));
        for other in ["sha3-256", "sha", "", "hmac(sha1)"] {
            assert_eq!(Hash::from_name(other), None, "{other}");
        }
    }
}
