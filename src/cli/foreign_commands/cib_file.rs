//! The saved CIBs of `pcs -f` and `pcs cluster cib-push`.

use std::path::Path;

use anyhow::{Context, anyhow};
use shimai_api::ErrorKind;
use shimai_cluster::commands::DRY_RUN;
use shimai_io::files;
use shimai_model::encoding::decode;
use shimai_model::shell;
use shimai_pacemaker::foreign::edit_cib;

use crate::arguments::Common;
use crate::client::run_manager_command;
use crate::dispatch::EXIT_USAGE;
use crate::import::with_installed_agents;
use crate::json;

fn read(file: &str) -> anyhow::Result<String> {
    let command = shell::command(&["cluster", "cib", file]);
    let bytes = files::read(file).with_context(|| format!("cannot read {file}; create it with `{command}`"))?;
    decode(&bytes).into_text().with_context(|| format!("cannot read {file}"))
}

/// Runs a command on a saved CIB, and returns the exit code.
pub(super) fn edit(file: &str, words: &[String], is_json: bool) -> anyhow::Result<u8> {
    let text = read(file)?;
    let is_dry_run = words.iter().any(|word| word == DRY_RUN);
    let words: Vec<String> = words.iter().filter(|word| *word != json::OPTION && *word != DRY_RUN).cloned().collect();
    let mut edit = match with_installed_agents(|_, describe| edit_cib(&text, &words, describe))? {
        Ok(edit) => edit,
        Err(error) => {
            remark!("shimai: {file}: {error}");
            if is_json {
                json::print_error(ErrorKind::Invalid, error, EXIT_USAGE);
            }
            return Ok(EXIT_USAGE);
        }
    };
    if is_dry_run {
        edit.output = [&edit.output, "this was a dry run, so nothing has changed"].join("\n");
    } else if let Some(cib) = &edit.cib {
        files::replace_privately(Path::new(file), cib.as_bytes()).with_context(|| format!("cannot write {file}"))?;
    }
    if is_json {
        json::print(&serde_json::json!({ "changed": edit.cib.is_some(), "file": file, "message": edit.output }));
    } else if edit.cib.is_some() {
        tell!("{}", edit.output);
    } else {
        emit!("{}", crate::administer::escaped_on_terminal(&edit.output));
    }
    Ok(0)
}

/// Whether the cluster's configuration is that of a saved CIB.
pub(super) fn is_current(common: &Common, file: &str) -> anyhow::Result<bool> {
    let saved = read(file)?;
    let current =
        run_manager_command(&common.socket(), ["config", "show", "--xml", "--secrets"], common.deadline(false))?;
    let current = current.map_err(|failure| anyhow!(failure.complaint().unwrap_or_default()))?;
    Ok(current.trim() == saved.trim())
}
