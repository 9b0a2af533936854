//! The interface between the manager and resource agents: names, environment, metadata and exit codes.
//!
//! An agent is a program, or built-in code, that starts, stops and monitors one kind of service. Agents written for
//! Pacemaker (OCF agents, init scripts) receive the same information under the same names.
//!
//! `manager::agents` runs agents, and `execution` decides when.

pub mod answer;
pub mod call;
pub mod catalogue;
pub mod metadata;
pub mod name;
pub mod native;
pub mod notification;
pub mod tools;

#[doc(hidden)]
pub use self::AgentCall as Call;
#[doc(hidden)]
pub use self::AgentClass as Class;
#[doc(hidden)]
pub use self::AgentMetadata as Metadata;
#[doc(hidden)]
pub use self::AgentName as Name;
#[doc(hidden)]
pub use self::AgentResult as Answer;
pub use answer::AgentResult;
pub use call::AgentCall;
pub use metadata::AgentMetadata;
pub use name::{AgentClass, AgentName, Native};
