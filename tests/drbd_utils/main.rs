//! Compares shimai with the real `drbdadm` and `drbdmeta`. Needs Debian's package drbd-utils.

mod config;
#[path = "../golden/config_samples.rs"]
mod config_samples;
mod legacy;
mod metadata;
#[path = "../golden/metadata_text.rs"]
mod metadata_text;
mod tools;
