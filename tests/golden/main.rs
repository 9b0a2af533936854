//! Golden tests against exact bytes and texts: drbdmeta images, kernel packet captures, and configurations.

mod capture;
mod commands;
mod config;
mod config_samples;
mod findings;
mod import;
mod metadata;
mod metadata_text;
mod openapi;
mod options;
mod wire;
