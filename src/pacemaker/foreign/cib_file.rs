//! `pcs -f FILE COMMAND`: runs a command on a saved CIB, without a cluster.

use thiserror::Error;

use super::typed::{TypedError, interpret_typed};
use shimai_cluster::agents::AgentMetadata;
use shimai_cluster::cib;
use shimai_cluster::cib::import::CibSource;
use shimai_cluster::commands::catalogue::{AgentCatalogue, Description, changed_agents};
use shimai_cluster::commands::{
    AdminOperation, ClusterCommand, ImportError, ParsedCommand, import, render, without_secrets,
};
use shimai_cluster::configuration::Configuration;

/// What a command on a saved CIB yields.
#[derive(Debug)]
pub struct CibEdit {
    /// The file's new text. `None` for a query.
    pub cib: Option<String>,
    /// The output for the operator.
    pub output: String,
}

/// Why a command on a saved CIB is refused.
#[derive(Debug, Error)]
pub enum CibEditError {
    /// The file is invalid.
    #[error(transparent)]
    File(#[from] ImportError),
    /// The command is invalid.
    #[error(transparent)]
    Command(#[from] TypedError),
    /// The command is neither a change of the configuration nor a query of it.
    #[error("this command acts on the running cluster; run it without -f")]
    NeedsCluster,
}

/// Runs a command on the text of a CIB. `describe` returns the metadata of an agent, for its advised timeouts.
///
/// # Errors
/// The file or the command is refused.
pub fn edit_cib(
    text: &str,
    words: &[String],
    describe: &mut dyn FnMut(&str) -> Option<AgentMetadata>,
) -> Result<CibEdit, CibEditError> {
    let nodes = CibSource::parse(text).and_then(|source| source.read()).map_err(ImportError::from)?.nodes;
    let saved = import(&Configuration { nodes, ..Configuration::default() }, text, true)?.configuration;
    let command = ClusterCommand::parse(words);
    let mut catalogue = AgentCatalogue::new();
    if let (ParsedCommand::Edit(change), _) = interpret_typed(&saved, &catalogue, &command)? {
        for agent in changed_agents(&saved, &change.configuration) {
            catalogue.extend(describe(&agent).map(|metadata| (agent, Description::Agent(metadata))));
        }
    }
    Ok(match interpret_typed(&saved, &catalogue, &command)?.0 {
        ParsedCommand::Edit(change) => CibEdit {
            cib: Some(cib::write(&change.configuration)),
            output: [vec![change.sentence], change.hints].concat().join("\n"),
        },
        ParsedCommand::Show(output) => CibEdit { cib: None, output },
        // Nothing runs in a file, so its status is its configuration.
        ParsedCommand::Admin(AdminOperation::Status { .. } | AdminOperation::NodeList) => {
            CibEdit { cib: None, output: render(&without_secrets(&saved)).join("\n") }
        }
        ParsedCommand::Admin(_) => return Err(CibEditError::NeedsCluster),
    })
}
