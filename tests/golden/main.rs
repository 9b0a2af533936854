//! Exact bytes and texts: images written by the real drbdmeta, captures of the kernel's wire, configurations.

mod capture;
mod commands;
mod config;
mod import;
mod metadata;
mod options;
mod tools;
mod wire;
