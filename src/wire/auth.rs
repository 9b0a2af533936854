//! HMACs for peer authentication, and digests for data integrity.
//!
//! The caller sequences the packets and supplies the random bytes.

pub use super::hash::Hash;

/// The key is the shared secret, cut to this many bytes.
pub const KEY_BYTES_MAX: usize = 64;

/// Compares two byte strings in constant time.
#[must_use]
pub fn equal(left: &[u8], right: &[u8]) -> bool {
    if left.len() != right.len() {
        return false;
    }
    let difference = left.iter().zip(right).fold(0, |difference, (left, right)| difference | (left ^ right));
    std::hint::black_box(difference) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn hmacs_are_the_published_ones() {
        let message = b"what do ya want for nothing?";
        let case = |algorithm, expected| assert_eq!(hex(&Hash::hmac(algorithm, b"Jefe", message)), expected);
        case(Hash::Md5, "750c783e6ab0b503eaa86e310a5db738");
        case(Hash::Sha1, "effcdf6ae5eb2fa2d27416d5f184df9c259a7c79");
        case(Hash::Sha256, "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843");
    }

    #[test]
    fn a_key_counts_up_to_64_bytes() {
        let long = [7; 80];
        assert_eq!(Hash::Sha1.hmac(&long, b"x"), Hash::Sha1.hmac(&long[..64], b"x"));
    }

    #[test]
    fn digests_have_the_wires_form_and_size() {
        assert_eq!(hex(&Hash::Crc32c.digest(&[0; 4096])), "8941f998");
        assert_eq!(hex(&Hash::Md5.digest(b"")), "d41d8cd98f00b204e9800998ecf8427e");
        for algorithm in Hash::ALL {
            assert_eq!(algorithm.digest(b"x").len(), algorithm.bytes());
            assert_eq!(Hash::from_name(algorithm.name()), Some(algorithm));
        }
        for algorithm in Hash::ALL.into_iter().filter(|hash| hash.is_cryptographic()) {
            assert_eq!(algorithm.hmac(b"k", b"x").len(), algorithm.bytes());
        }
        assert_eq!(Hash::from_name("hmac(sha1)"), None);
    }

    #[test]
    fn equal_compares_all_bytes_and_lengths() {
        assert!(equal(b"abc", b"abc"));
        assert!(!equal(b"abc", b"abd"));
        assert!(!equal(b"abc", b"ab"));
    }
}
