//! The digest in a `Compare` message. Applications choose the data, so it must resist deliberate collisions.
//!
//! ```text
//!          0         16        32                  64
//! keyed    | key     | tag     | zeroes            |
//! SHA-512  | hash                                  |
//! ```
//!
//! The tag is that of AES-128-GCM, which is about eight times as fast as SHA-512. Two different ranges of 1 MiB have the same tag
//! under at most one key in 2^111. But collisions are easy to compute for a known key.
//!
//! Invariant: each key is used for one range, and is drawn after the target has read that range.

use bytes::Bytes;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use sha2::{Digest as _, Sha512};
use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;
use shimai_model::zeroes::is_zero;

use crate::random::Random;

const DIGEST_BYTES: usize = 64;
const KEY_BYTES: usize = 16;

/// The kind of digest on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DigestKind {
    Keyed,
    /// For a peer without `Features::KEYED_DIGESTS`.
    Sha512,
}

impl DigestKind {
    /// The digest that the target sends for `data`.
    pub(super) fn digest(self, keys: &mut Random, data: &[u8]) -> Bytes {
        Bytes::copy_from_slice(&match self {
            Self::Keyed => keyed(&keys.key(), covered(data)),
            Self::Sha512 => sha512(covered(data)),
        })
    }

    /// True if the source's `data` has the digest that the target has sent.
    pub(super) fn matches(self, digest: &[u8], data: &[u8]) -> bool {
        match self {
            Self::Keyed => digest.first_chunk().is_some_and(|key| keyed(key, covered(data)) == digest),
            Self::Sha512 => sha512(covered(data)) == digest,
        }
    }
}

fn covered(data: &[u8]) -> &[u8] {
    if Mutant::DigestOfFirstSector.active() { &data[..512] } else { data }
}

fn keyed(key: &[u8; KEY_BYTES], data: &[u8]) -> [u8; DIGEST_BYTES] {
    let cipher = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, key).expect("the key has the length of AES-128"));
    let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
    // Encrypting a copy is faster than passing the data as associated data, which ring hashes one block at a time.
    let tag = cipher.seal_in_place_separate_tag(nonce, Aad::empty(), &mut data.to_vec());
    let tag = tag.expect("a range is shorter than the limit of AES-GCM");
    let mut digest = [0; DIGEST_BYTES];
    digest[..KEY_BYTES].copy_from_slice(key);
    digest[KEY_BYTES..][..AES_128_GCM.tag_len()].copy_from_slice(tag.as_ref());
    digest
}

/// A block of zeroes counts as one byte, because this hash limits the speed of the resync.
fn sha512(data: &[u8]) -> [u8; DIGEST_BYTES] {
    let mut hash = Sha512::new();
    for block in data.chunks(BLOCK_BYTES as usize) {
        let has_data = !is_zero(block);
        hash.update([u8::from(has_data)]);
        if has_data {
            hash.update(block);
        }
    }
    hash.finalize().into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const KINDS: [DigestKind; 2] = [DigestKind::Keyed, DigestKind::Sha512];

    /// A block of zeroes, a block of data, and a short block.
    fn range() -> Vec<u8> {
        [0; 4096].into_iter().chain((0..4608).map(|at| (at % 251) as u8)).collect()
    }

    /// The expected values come from Python's `cryptography` and `hashlib`.
    #[test]
    fn digests_have_the_bytes_that_the_protocol_specifies() {
        let hex = |digest: [u8; DIGEST_BYTES]| digest.map(|byte| format!("{byte:02x}")).concat();
        let expected = ["000102030405060708090a0b0c0d0e0f", "34c3c2043c5242043fe24f80d86b4870", &"00".repeat(32)];
        assert_eq!(hex(keyed(&std::array::from_fn(|at| at as u8), &range())), expected.concat());
        let expected = [
            "a47ba82bc927e4143cc51905831efe7c7694789e1b72c0bf4617fbe441c60273",
            "ad793307a2d061c75a7013bfecedc13127a63defaf77593c1ce994b2b4370e88",
        ];
        assert_eq!(hex(sha512(&range())), expected.concat());
    }

    #[test]
    fn digest_matches_only_its_own_data_and_kind() {
        let (mut keys, data) = (Random::for_keys([1; 32]), range());
        for kind in KINDS {
            let digest = kind.digest(&mut keys, &data);
            assert_eq!(KINDS.map(|it| it.matches(&digest, &data)), KINDS.map(|it| it == kind));
            for at in [0, 4095, 4096, data.len() - 1] {
                let mut other = data.clone();
                other[at] ^= 1;
                assert!(!kind.matches(&digest, &other), "{kind:?}, byte {at}");
            }
            let mut moved = data.clone();
            moved[..8192].rotate_left(4096);
            assert!(!kind.matches(&digest, &moved), "{kind:?}");
        }
    }

    #[test]
    fn damaged_or_truncated_digest_matches_nothing() {
        let data = range();
        for kind in KINDS {
            let digest = kind.digest(&mut Random::for_keys([1; 32]), &data);
            for at in 0..DIGEST_BYTES {
                let mut damaged = digest.to_vec();
                damaged[at] ^= 1;
                assert!(!kind.matches(&damaged, &data) && !kind.matches(&digest[..at], &data), "{kind:?}, byte {at}");
            }
        }
    }

    #[test]
    fn each_digest_has_a_new_key_that_depends_on_the_seed_and_is_no_other_random_value() {
        let mut seen = BTreeSet::new();
        for seed in [[1; 32], [2; 32]] {
            let (mut keys, mut others) = (Random::for_keys(seed), Random::new(seed));
            for _ in 0..50 {
                seen.insert(DigestKind::Keyed.digest(&mut keys, &[1; 512])[..KEY_BYTES].to_vec());
                seen.insert(others.key().to_vec());
            }
        }
        assert_eq!(seen.len(), 200);
    }
}
