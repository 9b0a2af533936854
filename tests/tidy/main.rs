//! Rules of the repository that the compiler does not check.
//!
//! Most rules are a function from a path and a text to faults. One test runs it over the repository, and another shows
//! that it finds an inserted fault.

mod advice;
mod cluster_layers;
mod daemon_layers;
mod destruction;
mod docs;
mod errors;
mod files;
mod layers;
mod local_users;
mod purity;
mod replica;
mod repository;
mod rust_text;
mod sentences;
mod sequences;
mod supported;
mod unknown;
mod warnings;
