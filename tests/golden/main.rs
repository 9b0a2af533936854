//! Exact bytes and texts: images written by the real drbdmeta, captures of the kernel's wire, configurations.

mod capture;
mod commands;
mod config;
mod config_samples;
mod import;
mod metadata;
mod metadata_text;
mod options;
mod wire;
