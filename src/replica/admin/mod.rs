//! What the operator sees and asks for: commands, status, `why` and handlers.

pub(super) mod adjust;
pub(super) mod command;
pub mod handler;
pub mod inspect;
pub mod refusal;
mod resolve;
pub(super) mod status;
pub(super) mod tenure_facts;
pub(super) mod warnings;
pub mod why;
pub(super) mod why_causes;
