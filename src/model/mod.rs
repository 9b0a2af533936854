//! Basic types shared by all modules: quantities, identifiers, states and time. No behaviour beyond arithmetic and
//! names.

pub mod advice;
pub mod backoff;
pub mod copies;
pub mod demo_build;
pub mod destruction;
pub mod encoding;
mod error;
pub mod error_kind;
pub mod finding;
pub mod generation_id;
pub mod ids;
pub mod interval;
pub mod lookup;
pub mod member;
pub mod mutants;
pub mod names;
pub mod replica_event;
pub mod shell;
pub mod state;
pub mod text;
pub mod time;
pub mod units;
pub mod warning;
pub mod wildcard;
pub mod zeroes;

pub use error::Error;
