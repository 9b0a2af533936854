//! The gate that lets advice through only if the review accepts its steps.
//!
//! ```text
//! refusal, finding ─▶ Advice ─▶ planning function ─▶ review ─▶ printed
//!                       ▲                              │
//!                       └──── that refusal's advice ◀──┘ ─▶ or a command that explains
//! ```
//!
//! A step that is only text passes unreviewed. That includes all advice in a stored record, or from a member that sends no steps.
//!
//! Not here: the value (`model::advice`), and the search for commands that start a service (`report::advice`).

mod gate;
mod storage;

pub use self::gate::{AdviceGate, StartAdvice, for_managed_resource};
