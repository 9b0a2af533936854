//! What a manager and an agent say to each other: names, environment, meta-data, exit codes.
//!
//! An agent is a program, or a part of ours, that can start, stop and look at one kind of thing. Programs that were written for
//! Pacemaker (OCF agents, init scripts) find here all that Pacemaker tells them, under the same names.
//!
//! Not here: running it (`manager::agents`), when it is called (`execution`).

pub mod answer;
pub mod call;
pub mod catalogue;
pub mod metadata;
pub mod name;
pub mod native;
pub mod notification;
pub mod tools;

pub use answer::Answer;
pub use call::Call;
pub use metadata::Metadata;
pub use name::{Class, Name, Native};
