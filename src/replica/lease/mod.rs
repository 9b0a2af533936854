//! What a cluster manager allows this node to do: the reply gate, grants and the cluster handshake.

pub(super) mod cluster_handshake;
pub(super) mod reply_gate;
pub(super) mod state;
pub(super) mod tenure;
