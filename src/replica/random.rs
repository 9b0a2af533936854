//! Seeded randomness: SHA-256 over the seed and a counter. It is strong enough for authentication challenges and keys,
//! and the same seed reproduces the same run.

use sha2::{Digest as _, Sha256};

/// A deterministic stream of random numbers.
#[derive(Clone, Debug)]
pub(super) struct Random {
    seed: [u8; 32],
    counter: u64,
}

impl Random {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        Self { seed, counter: 0 }
    }

    /// A stream that is independent of the one from [`Self::new`], so that drawing from it changes no other random choice.
    pub(super) fn for_keys(seed: [u8; 32]) -> Self {
        Self::new(Sha256::new().chain_update(b"keys").chain_update(seed).finalize().into())
    }

    fn block(&mut self) -> [u8; 32] {
        self.counter += 1;
        Sha256::new().chain_update(self.seed).chain_update(self.counter.to_le_bytes()).finalize().into()
    }

    pub(super) fn next_u64(&mut self) -> u64 {
        let block = self.block();
        u64::from_le_bytes(block[..8].try_into().expect("a block has 32 bytes"))
    }

    pub(super) fn key(&mut self) -> [u8; 16] {
        *self.block().first_chunk().expect("a block has 32 bytes")
    }

    pub(super) fn challenge(&mut self) -> [u8; 64] {
        let mut bytes = [0; 64];
        bytes[..32].copy_from_slice(&self.block());
        bytes[32..].copy_from_slice(&self.block());
        bytes
    }
}
