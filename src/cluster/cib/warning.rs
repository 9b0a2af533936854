//! Warnings about parts of a CIB that are ignored or reinterpreted.

use thiserror::Error;

/// A part of a CIB that has no effect, or not the effect that its text suggests.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Warning {
    #[error("line {line}: ignoring the option {name}, which Pacemaker's scheduler does not use here")]
    UnknownOption { line: usize, name: String },
    #[error("line {line}: ignoring {name}={value:?}, because the value is not valid")]
    InvalidValue { line: usize, name: String, value: String },
    #[error("line {line}: reading {name}={value:?} as {meaning}, as Pacemaker does")]
    Reinterpreted { line: usize, name: String, value: String, meaning: String },
    #[error("line {line}: ignoring {name}, which does not change where resources run")]
    NoEffectOnPlacement { line: usize, name: String },
    #[error("line {line}: ignoring <{element}> for the node {node}, which is not in the configuration")]
    UnknownNode { line: usize, element: String, node: String },
    #[error("line {line}: ignoring the constraint {id}, because both of its sides are tags or templates")]
    TagsOnBothSides { line: usize, id: String },
    #[error("line {line}: ignoring the operation {name}, which the cluster does not run in this form")]
    UnusedOperation { line: usize, name: String },
    #[error("line {line}: ignoring the operation {name}, because an earlier one has the same interval")]
    DuplicateOperation { line: usize, name: String },
    #[error("line {line}: ignoring {name}, because Pacemaker does not use that form with this crm_feature_set")]
    FailCountForm { line: usize, name: String },
}
