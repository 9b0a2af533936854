//! The interface between the manager and resource agents: names, environment, metadata and exit codes.
//!
//! An agent is a program, or built-in code, that starts, stops and monitors one kind of service. Agents written for
//! Pacemaker (OCF agents, init scripts) receive the same information under the same names.
//!
//! `manager::agents` runs agents, and `execution` decides when.

pub mod call;
pub mod metadata;
pub mod name;
pub mod native;
pub mod notification;
mod redaction;
pub mod result;

pub use call::AgentCall;
pub use metadata::AgentMetadata;
pub use name::{AgentClass, AgentName, Native};
pub use redaction::without_url_secrets;
pub use result::AgentResult;
