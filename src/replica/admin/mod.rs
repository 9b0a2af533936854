//! What the operator sees and asks for: commands, status, `why` and handlers.

mod adjust;
pub(super) mod changes;
pub(super) mod command;
pub mod handler;
pub mod inspect;
pub mod refusal;
pub(super) mod status;
pub(super) mod tenure_facts;
mod warnings;
pub mod why;
