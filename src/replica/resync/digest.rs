//! The digest in a `Compare` message. Applications choose the data, so it must resist deliberate collisions.
//!
//! ```text
//! 0         16        32                  64
//! | key     | tag     | zeroes            |
//! ```
//!
//! The tag is that of AES-128-GCM, which is about eight times as fast as SHA-512. Two different ranges of 1 MiB have the same tag
//! under at most one key in 2^111. But collisions are easy to compute for a known key.
//!
//! Invariant: each key is used for one range, and is drawn after the target has read that range.

use bytes::Bytes;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use shimai_model::mutants::Mutant;

use crate::random::Random;

const DIGEST_BYTES: usize = 64;
const KEY_BYTES: usize = 16;

/// The digest that the target sends for `data`.
pub(super) fn compute(keys: &mut Random, data: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&keyed(&keys.key(), covered(data)))
}

/// True if the source's `data` has the digest that the target has sent.
pub(super) fn matches(digest: &[u8], data: &[u8]) -> bool {
    digest.first_chunk().is_some_and(|key| keyed(key, covered(data)) == digest)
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// A block of zeroes, a block of data, and a short block.
    fn range() -> Vec<u8> {
        [0; 4096].into_iter().chain((0..4608).map(|at| (at % 251) as u8)).collect()
    }

    /// The expected values come from Python's `cryptography` .
    #[test]
    fn digests_have_the_bytes_that_the_protocol_specifies() {
        let hex = |digest: [u8; DIGEST_BYTES]| digest.map(|byte| format!("{byte:02x}")).concat();
        let expected = ["000102030405060708090a0b0c0d0e0f", "34c3c2043c5242043fe24f80d86b4870", &"00".repeat(32)];
        assert_eq!(hex(keyed(&std::array::from_fn(|at| at as u8), &range())), expected.concat());
    }

    #[test]
    fn digest_matches_only_its_own_data() {
        let mut keys = Random::for_keys([1; 32]);
        let data = range();
        let digest = compute(&mut keys, &data);
        assert!(matches(&digest, &data));
        for at in [0, 4095, 4096, data.len() - 1] {
            let mut other = data.clone();
            other[at] ^= 1;
            assert!(!matches(&digest, &other), "byte {at}");
        }
        let mut moved = data.clone();
        moved[..8192].rotate_left(4096);
        assert!(!matches(&digest, &moved));
    }

    #[test]
    fn damaged_or_truncated_digest_matches_nothing() {
        let data = range();
        let digest = compute(&mut Random::for_keys([1; 32]), &data);
        for at in 0..DIGEST_BYTES {
            let mut damaged = digest.to_vec();
            damaged[at] ^= 1;
            assert!(!matches(&damaged, &data) && !matches(&digest[..at], &data), "byte {at}");
        }
    }

    #[test]
    fn each_digest_has_a_new_key_that_depends_on_the_seed_and_is_no_other_random_value() {
        let mut seen = BTreeSet::new();
        for seed in [[1; 32], [2; 32]] {
            let mut keys = Random::for_keys(seed);
            let mut others = Random::new(seed);
            for _ in 0..50 {
                seen.insert(compute(&mut keys, &[1; 512])[..KEY_BYTES].to_vec());
                seen.insert(others.key().to_vec());
            }
        }
        assert_eq!(seen.len(), 200);
    }
}
