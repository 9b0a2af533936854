//! `lint`: reports risky settings in the resource files, the cluster's configuration and the daemon.

use anyhow::Context;
use serde_json::{Value, json};
use shimai_api::{ApiError, ErrorKind};
use shimai_config::{Lint, lint_foreign};
use shimai_io::files;
use shimai_watch::storage_view::api_error;

use super::arguments::{Common, Target};
use super::client::{ClientError, run_manager_command};
use super::configuration::{
    EXIT_CONFIGURATION, EXIT_USAGE, load, node, read, refuse_volume_target, supported_limits, volume_configs,
};

/// Prints each finding at once or, for `--json`, collects them.
struct Findings {
    is_json: bool,
    collected: Vec<Value>,
    /// Why the check has ended early.
    error: Option<ApiError>,
}

impl Findings {
    fn add(&mut self, lint: &Lint) {
        match self.is_json {
            true => self
                .collected
                .push(json!({ "file": lint.file, "line": lint.line, "column": lint.column, "message": lint.sentence })),
            false => tell!("{lint}"),
        }
    }

    fn warn(&mut self, warning: &str) {
        if self.is_json { self.collected.push(json!({ "message": warning })) } else { tell!("{warning}") }
    }
}

/// Runs `lint` on the target or, if there are any, on the files of other programs.
pub(super) fn perform(common: &Common, target: &Target, paths: &[String], is_json: bool) -> anyhow::Result<u8> {
    let mut findings = Findings { is_json, collected: Vec::new(), error: None };
    let exit =
        if paths.is_empty() { lint(common, target, &mut findings)? } else { lint_files(common, paths, &mut findings)? };
    if findings.is_json {
        let mut output = json!({ "findings": findings.collected });
        if exit != 0 {
            let mut error =
                findings.error.unwrap_or_else(|| ApiError::new(ErrorKind::Invalid, "the configuration has errors"));
            error.exit_code = exit;
            output["error"] = json!(error);
        }
        super::json::print(&output);
    }
    Ok(exit)
}

/// Checks the configuration, and fails if it has errors.
fn lint(common: &Common, target: &Target, findings: &mut Findings) -> anyhow::Result<u8> {
    if let Err(exit) = refuse_volume_target(target, "lint") {
        findings.error = Some(ApiError::new(ErrorKind::Invalid, "lint applies to whole resources"));
        return Ok(exit);
    }
    if target.resource.is_none() {
        lint_cluster(common, findings);
    }
    let daemon = super::client::daemon_info(&common.socket());
    daemon.warnings.iter().for_each(|warning| findings.warn(warning));
    let node = node(common)?;
    let volumes = volume_configs(common, target.resource.as_deref());
    for volume in &volumes {
        volume.lint(None, &supported_limits()).iter().for_each(|lint| findings.add(lint));
        let own = volume.resources().iter().filter_map(|resource| volume.resolve(&resource.name, &node).ok());
        own.flat_map(|resource| resource.link_warnings(true)).for_each(|warning| findings.warn(&warning));
    }
    // The cluster's definition of a volume takes precedence over the files.
    if target.resource.is_some() && !volumes.is_empty() {
        return Ok(0);
    }
    let config = match load(common) {
        Ok(config) => config,
        Err(exit) => {
            let errors = read(common).err().unwrap_or_default();
            findings.collected.extend(errors.iter().map(|error| json!({ "message": error.to_string() })));
            return Ok(exit);
        }
    };
    if let Some(name) = target.resource.as_ref().filter(|name| config.lookup(name).is_none()) {
        let error = api_error(super::configuration::unknown_resource(&config, name));
        remark!("{error}");
        findings.error = Some(error);
        return Ok(EXIT_USAGE);
    }
    for lint in config.lint(target.resource.as_deref(), &supported_limits()) {
        findings.add(&lint);
    }
    // The findings printed above already include this node's resolution errors.
    let is_fault = |name: &str| config.resolve(name, &node).is_err_and(|error| error.is_fault());
    let names = config.resources().iter().map(|resource| resource.name.as_str());
    let mut names = names.filter(|name| target.resource.as_deref().is_none_or(|only| only == *name));
    let resources = names.clone().filter_map(|name| config.resolve(name, &node).ok());
    for warning in resources.flat_map(|it| it.link_warnings(daemon.granted_resources.contains(&it.name))) {
        // Without a daemon no link is open, and standard output has only the remarks about lines of the files.
        if daemon.version.is_empty() { remark!("{warning}") } else { findings.warn(&warning) }
    }
    let has_fault = names.any(is_fault);
    Ok(if has_fault { EXIT_CONFIGURATION } else { 0 })
}

/// Runs `lint --file`. It works even without a valid resource configuration.
fn lint_files(common: &Common, paths: &[String], findings: &mut Findings) -> anyhow::Result<u8> {
    let hosts = read(common).map(|config| config.hosts()).unwrap_or_default();
    for path in paths {
        let text = files::read_text(path).with_context(|| format!("cannot read {path}"))?;
        lint_foreign(path, &text, &hosts).iter().for_each(|lint| findings.add(lint));
    }
    Ok(0)
}

/// Checks the cluster configuration, if the local daemon is running and is a cluster member.
fn lint_cluster(common: &Common, findings: &mut Findings) {
    let command = ["config", "lint"].into_iter().chain(findings.is_json.then_some(super::json::OPTION));
    match run_manager_command(&common.socket(), command, common.deadline(false)) {
        Ok(Ok(parts)) if findings.is_json => match serde_json::from_str::<Value>(&parts.replace('\n', "")) {
            Ok(output) => findings.collected.extend(output["findings"].as_array().into_iter().flatten().cloned()),
            Err(error) => remark!("the cluster configuration was not checked: {error}"),
        },
        Ok(Ok(hazards)) => hazards.lines().for_each(|line| findings.warn(line)),
        Ok(Err(_)) | Err(ClientError::Unreachable { .. }) => {}
        Err(error) => remark!("the cluster configuration was not checked: {error}"),
    }
}
