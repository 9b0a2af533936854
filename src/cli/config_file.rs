//! `config save` and `config load`. The CLI opens the files, so the user's permissions and working directory apply.
//!
//! The file format is in `cluster::commands`.

use std::path::Path;

use anyhow::{Context, ensure};
use shimai_cluster::commands;
use shimai_cluster::commands::{AdminOperation, ParsedCommand};
use shimai_cluster::configuration::Configuration;
use shimai_control::{LINE_BYTES_MAX, encode};
use shimai_io::files;
use shimai_model::shell;

use super::administer::run_admin_command;
use super::arguments::{Arguments, Common};
use super::client::{manager_request, run_manager_command};
use super::json;
use super::storage::{fetch_view, saved};

/// Runs the command and returns its exit code if it saves or loads a file. Otherwise returns `None`.
pub(super) fn perform(arguments: &Arguments, command_line: &[String]) -> anyhow::Result<Option<u8>> {
    let command: Vec<String> = command_line.iter().filter(|it| *it != json::OPTION).cloned().collect();
    match commands::read(&Configuration::default(), &command) {
        Ok(ParsedCommand::Admin(AdminOperation::Save { file, is_xml })) => {
            save(&arguments.common, &file, is_xml, json::is_requested(arguments)).map(Some)
        }
        Ok(ParsedCommand::Admin(AdminOperation::Load { file, text: None, .. })) => load(arguments, command_line, &file),
        _ => Ok(None),
    }
}

fn save(common: &Common, file: &str, is_xml: bool, is_json: bool) -> anyhow::Result<u8> {
    let show_command = ["config", "show", "--secrets"].into_iter().chain(is_xml.then_some("--xml"));
    let text = match run_manager_command(&common.socket(), show_command, common.deadline(false))? {
        Ok(text) => text,
        Err(failure) => return Ok(json::report_failure(failure, is_json)),
    };
    // The configuration is saved even if the catalog cannot be read.
    let storage =
        fetch_view(&common.socket(), common.deadline(false)).map(|view| saved::as_comments(&view)).unwrap_or_default();
    let text = if is_xml { text } else { text + &storage };
    files::replace_privately(Path::new(file), text.as_bytes()).with_context(|| format!("cannot write {file}"))?;
    if is_json {
        json::print(&serde_json::json!({ "changed": false, "file": file }));
        return Ok(0);
    }
    let command = shell::command(&["config", "load", file, "--replace"]);
    tell!("the configuration was saved to {file}; restore it with `{command}`");
    if !storage.is_empty() {
        tell!(
            "that command creates no pools, volumes or schedules; on a new cluster, first run `shimai volume import` or `shimai volume create --from-backup`"
        );
    }
    Ok(0)
}

fn load(arguments: &Arguments, command_line: &[String], file: &str) -> anyhow::Result<Option<u8>> {
    let text = files::read_argument(file).with_context(|| format!("cannot read {file}"))?;
    let mut request = manager_request(command_line.iter().map(String::as_str));
    request.options.words.push(format!("{}{text}", commands::TEXT_PREFIX));
    ensure!(
        encode(&request).len() < LINE_BYTES_MAX,
        "{file} exceeds the daemon's limit of {} KiB; for a CIB, the <configuration> element is enough",
        LINE_BYTES_MAX >> 10
    );
    run_admin_command(arguments, request)
}
