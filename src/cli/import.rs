//! `shimai import`: converts the configuration files of other tools. It changes nothing that is running, and without
//! `--partial` writes nothing if a part cannot be converted.
//!
//! The formats are interpreted in `config` and `pacemaker::foreign`.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;
use shimai_cluster::agents::metadata::AgentMetadata;
use shimai_config::{Config, MemoryFiles, lint_foreign};
use shimai_io::files;
use shimai_manager::agents::AgentHost;
use shimai_model::encoding::decode;
use shimai_model::shell;
use shimai_pacemaker::foreign::Importer;

use super::arguments::Common;
use super::configuration::{load, node, supported_limits};

/// Exit code: part of the input cannot be converted.
const EXIT_CONFIGURATION: u8 = 10;

/// Options of `import`.
#[derive(Args, Clone, Debug)]
pub struct Import {
    /// drbd.conf or .res files, pcs or crm commands, a CIB, corosync.conf, cluster.conf or keepalived.conf; the type is
    /// detected from the content
    #[arg(required = true, value_name = "FILE")]
    pub files: Vec<String>,
    /// Write drbd.conf and cluster.shimai to this directory instead of printing them
    #[arg(long, short = 'o', value_name = "DIR")]
    pub output: Option<PathBuf>,
    /// Write the output even if parts cannot be converted
    #[arg(long)]
    pub partial: bool,
}

pub(super) fn import(common: &Common, options: &Import) -> anyhow::Result<u8> {
    let mut importer = Importer::default();
    let mut volumes = String::new();
    let mut hosts = Vec::new();
    let mut others = Vec::new();
    for file in &options.files {
        let unreadable = || format!("cannot read {file}");
        let decoded = decode(&files::read(file).with_context(unreadable)?);
        if !is_drbd_configuration(file, decoded.lossy()) {
            others.push((file, decoded.into_text().with_context(unreadable)?));
            continue;
        }
        let Ok(config) = load(&Common { config: Some(file.into()), ..common.clone() }) else {
            return Ok(EXIT_CONFIGURATION);
        };
        config.lint(None, &supported_limits()).iter().for_each(|lint| remark!("{lint}"));
        name_devices(&config, &mut importer);
        multi_copy_notes(&config).iter().for_each(|note| remark!("{note}"));
        hosts.extend(config.hosts());
        volumes += &config.dump(&node(common)?);
    }
    ensure!(
        volumes.is_empty() || Config::load("all", &MemoryFiles::single("all", volumes.as_str())).is_ok(),
        "the DRBD files define something twice; pass only the file that includes the others"
    );
    for (file, text) in &others {
        lint_foreign(file, text, &hosts).iter().for_each(|lint| remark!("{lint}"));
        importer.read(file, text);
    }
    let imported = with_installed_agents(|installed, describe| importer.finish_with_agents(installed, describe))?;
    imported.remarks.iter().chain(&imported.left_out).for_each(|line| remark!("{line}"));
    if !imported.left_out.is_empty() && !options.partial {
        remark!("nothing was written; fix these problems, or use --partial to leave them out");
        return Ok(EXIT_CONFIGURATION);
    }
    let outputs = [("drbd.conf", volumes), ("cluster.shimai", imported.text)];
    let outputs = || outputs.iter().filter(|(_, text)| !text.is_empty());
    for path in outputs().filter_map(|(name, _)| Some(options.output.as_ref()?.join(name))) {
        ensure!(
            !shimai_io::files::exists(&path)?,
            "{} already exists; nothing was written, name another directory",
            path.display()
        );
    }
    for (name, text) in outputs() {
        match &options.output {
            Some(dir) => {
                write(dir, name, text).with_context(|| format!("cannot write {name} in {}", dir.display()))?;
            }
            None => emit!("{}", super::administer::escaped_on_terminal(text.trim_end())),
        }
    }
    Ok(0)
}

/// Calls `convert` with the names of this machine's OCF agents, and a function that reads their metadata. `pcs` does the same.
pub(super) fn with_installed_agents<T>(
    convert: impl FnOnce(&[String], &mut dyn FnMut(&str) -> Option<AgentMetadata>) -> T,
) -> std::io::Result<T> {
    let mut host = AgentHost::default();
    host.ocf_root = std::env::var_os("OCF_ROOT").map_or(host.ocf_root, PathBuf::from);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    Ok(convert(&host.installed(), &mut |agent| runtime.block_on(host.describe(agent)).ok()))
}

fn is_drbd_configuration(file: &str, text: &str) -> bool {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#')).unwrap_or_default();
    let is_statement =
        matches!(first.split([' ', '\t', '{']).next(), Some("resource" | "global" | "common" | "include"));
    file.ends_with(".res") || is_statement && text.contains(';') && !text.contains("vrrp_instance")
}

fn name_devices(config: &Config, importer: &mut Importer) {
    for resource in config.resources() {
        let resolved = config.hosts().iter().find_map(|(host, _)| config.resolve(&resource.name, host).ok());
        for volume in resolved.iter().flat_map(|it| &it.volumes) {
            let names = volume.device_name.clone().into_iter().chain([format!("drbd{}", volume.minor)]);
            names.for_each(|name| {
                importer.name_device(format!("/dev/{name}"), format!("{}/{}", resource.name, volume.number));
            });
        }
    }
}

/// Says how each resource with more than two hosts, or with `quorum`, gets its first Primary, or why it cannot run.
fn multi_copy_notes(config: &Config) -> Vec<String> {
    let note = |name: &String| {
        let resource = config.hosts().iter().find_map(|(host, _)| config.resolve(name, host).ok())?;
        let place = format!("{}:{}", resource.defined_at.0, resource.defined_at.1);
        resource.is_multi_copy().then(|| match config.copy_set(name) {
            Ok(_) => format!(
                "{place}: warning: {name} needs shimai's cluster manager on all its hosts; run `shimai primary --force {name}` on a node with current data, and then `shimai invalidate {name}` on each other node with a disk", name = shell::quote(name)
            ),
            Err(why) => format!("{place}: warning: {name} cannot run as it is: {why}"),
        })
    };
    config.resources().iter().filter_map(|resource| note(&resource.name)).collect()
}

/// Writes a new file with mode 0600, because it may contain secrets. Never overwrites a file, which could be the input.
fn write(dir: &Path, name: &str, text: &str) -> std::io::Result<()> {
    fs::create_dir_all(dir)?;
    File::options().write(true).create_new(true).mode(0o600).open(dir.join(name))?.write_all(text.as_bytes())
}
