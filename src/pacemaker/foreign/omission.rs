//! The errors of the readers. Each leaves one part of the input out, and the import continues.

use super::step::ImportStep;
use shimai_cluster::address::parameters::ParameterError;
use shimai_cluster::commands::{CommandError, ConfigurationError};
use shimai_cluster::configuration::pattern::PatternError;

/// Why a part of the input is left out.
#[derive(Debug, thiserror::Error)]
pub(super) enum Omission {
    #[error("this form of `{form}` is not supported; import the output of `cibadmin --query` instead")]
    Unsupported { form: String },
    #[error("shimai has no equivalent of `{feature}`")]
    NoEquivalent { feature: String },
    #[error("expected NAME=VALUE, found {word:?}")]
    NoAssignment { word: String },
    #[error("expected the name of an operation, found {word:?}")]
    NoOperation { word: String },
    #[error("shimai cannot run the Linux-HA plugin {kind}; choose an agent from `shimai stonith agents`")]
    Plugin { kind: String },
    #[error("this loads {file}, which is not among the imported files; add it to them")]
    MissingFile { file: String },
    #[error("{id} is a group or clone, and has no operations")]
    NoPrimitive { id: String },
    #[error("{second} is a second address in one line; put it on a line of its own")]
    SecondAddress { second: String },
    #[error("the constraint on {word} expands to more than {limit} constraints")]
    TooManyConstraints { word: String, limit: usize },
    #[error("this command is an action, not a configuration change")]
    NoChange,
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    Configuration(#[from] ConfigurationError),
    #[error(transparent)]
    Pattern(#[from] PatternError),
    #[error(transparent)]
    Address(#[from] ParameterError),
}

impl From<Omission> for ImportStep {
    fn from(omission: Omission) -> Self {
        Self::LeftOut(omission.to_string())
    }
}
