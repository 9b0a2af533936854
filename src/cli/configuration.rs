//! Loads the configuration file for the commands that work without the daemon.

use std::cell::OnceCell;
use std::io::{self, Write};
use std::path::Path;

use anyhow::Context;
use shimai_config::{
    Config, ConfigError, Files, MemoryFiles, ResolveError, Resource, SupportedLimits, Unreadable, default_file,
};
use shimai_io::{files, interfaces};
use shimai_model::Error;
use shimai_model::lookup::Object;
use shimai_model::shell;
use shimai_wire::auth::Hash;

use super::arguments::{Common, Target};

/// Exit code: an unknown resource.
pub(super) const EXIT_USAGE: u8 = 1;
/// Exit code: the configuration is invalid.
pub(super) const EXIT_CONFIGURATION: u8 = 10;
/// Exit code: the configuration file cannot be read, or no daemon is running.
const EXIT_EXECUTION: u8 = 20;

/// The `--config` value that selects standard input.
const STANDARD_INPUT: &str = "-";

/// The start of the comment line that precedes each resource in a dump.
const RESOURCE_COMMENT: &str = "# resource ";

/// Caches standard input, which can be read only once, because a command may load its configuration twice.
#[derive(Clone, Debug, Default)]
pub(super) struct StandardInput(OnceCell<Result<Vec<u8>, Unreadable>>);

impl StandardInput {
    fn text(&self, read: impl FnOnce() -> io::Result<Vec<u8>>) -> Result<Vec<u8>, Unreadable> {
        self.0.get_or_init(|| read().map_err(|error| Unreadable(error.to_string()))).clone()
    }
}

/// Whether the configuration comes from standard input.
pub(super) fn is_standard_input(common: &Common) -> bool {
    common.config.as_deref().is_some_and(|path| path.as_os_str() == STANDARD_INPUT)
}

struct DiskFiles<'a> {
    standard_input: &'a StandardInput,
}

impl Files for DiskFiles<'_> {
    fn read(&self, path: &str) -> Result<Vec<u8>, Unreadable> {
        match path {
            STANDARD_INPUT => self.standard_input.text(files::read_standard_input),
            path => files::read(path).map_err(|error| Unreadable(error.to_string())),
        }
    }

    fn glob(&self, pattern: &str) -> Vec<String> {
        files::glob(pattern)
    }

    fn canonical(&self, path: &str) -> String {
        files::canonical(path)
    }
}

/// Reads the configuration. On errors, prints them to standard error and returns the exit code.
pub(super) fn load(common: &Common) -> Result<Config, u8> {
    read(common).map_err(|errors| {
        errors.iter().for_each(|error| remark!("{error}"));
        let is_missing = errors.iter().any(ConfigError::is_unreadable_configuration);
        if is_missing { EXIT_EXECUTION } else { EXIT_CONFIGURATION }
    })
}

/// Returns the definitions of the cluster's volumes, or of the one named, each as a configuration of its own.
pub(super) fn volume_configs(common: &Common, only: Option<&str>) -> Vec<Config> {
    let volumes = if is_standard_input(common) { Vec::new() } else { super::storage::definitions(common, only) };
    let parse = |(name, text): (String, String)| {
        let file = format!("cluster-log/{name}");
        let parsed = Config::load(&file, &MemoryFiles::single(&file, text));
        parsed.inspect_err(|errors| errors.iter().for_each(|error| remark!("{error}"))).ok()
    };
    volumes.into_iter().filter_map(parse).collect()
}

pub(super) fn read(common: &Common) -> Result<Config, Vec<ConfigError>> {
    let path = match &common.config {
        Some(path) => path.to_string_lossy().into_owned(),
        None => default_file(|path| shimai_io::files::may_exist(Path::new(path))).to_owned(),
    };
    let config = Config::load(&path, &DiskFiles { standard_input: &common.standard_input })?;
    // With `--node`, the command may act for another node, so this machine's addresses do not apply.
    let addresses = if common.node.is_none() { interfaces::addresses().unwrap_or_default() } else { Vec::new() };
    Ok(config.at(addresses))
}

/// Makes the configuration path absolute, because the daemon has a different working directory. Refuses standard input.
pub(super) fn path_for_daemon(path: &Path) -> anyhow::Result<String> {
    if path.as_os_str() == STANDARD_INPUT {
        anyhow::bail!("the daemon cannot read the configuration from this command's standard input; name a file");
    }
    let path =
        std::path::absolute(path).with_context(|| format!("cannot pass the path {} to the daemon", path.display()))?;
    Ok(path.to_string_lossy().into_owned())
}

/// This node's name in the configuration.
pub(super) fn node(common: &Common) -> anyhow::Result<String> {
    match common.node.clone().or_else(|| member_name(&common.run_dir)) {
        Some(name) => Ok(name),
        None => Ok(nix::unistd::gethostname().context("cannot get the host name")?.to_string_lossy().into_owned()),
    }
}

/// The name of the cluster member whose daemon has used this run directory.
pub(super) fn member_name(run_dir: &Path) -> Option<String> {
    std::fs::read_to_string(run_dir.join(shimai_control::MEMBER_NAME_FILE)).ok()
}

/// The resources that a command's target selects.
pub(super) struct SelectedResources {
    pub(super) resources: Vec<Resource>,
    /// The exit code caused by selected resources that could not be resolved, or 0 if there are none.
    pub(super) exit: u8,
}

/// Resolves the resources that `target` selects, for this node. Errors go to standard error. With `all`, an invalid
/// resource does not prevent the others from being returned.
pub(super) fn resources(common: &Common, target: &Target) -> anyhow::Result<Result<SelectedResources, u8>> {
    let node = node(common)?;
    Ok(load(common).and_then(|config| select_resources(&config, &node, target)))
}

fn select_resources(config: &Config, node: &str, target: &Target) -> Result<SelectedResources, u8> {
    if let Some(name) = &target.resource {
        return match config.resolve(name, node) {
            Ok(resource) => Ok(SelectedResources { resources: vec![resource], exit: 0 }),
            Err(error) => {
                remark!("{error}");
                Err(exit_code_for(&error))
            }
        };
    }
    let mut selected = SelectedResources { resources: Vec::new(), exit: 0 };
    for resource in config.resources() {
        match config.resolve(&resource.name, node) {
            Ok(resource) => selected.resources.push(resource),
            Err(ResolveError::NotForThisNode { .. }) => {}
            Err(error @ ResolveError::Stacked { .. }) => remark!("{error}; skipped"),
            Err(error) => {
                remark!("{error}");
                selected.exit = selected.exit.max(exit_code_for(&error));
            }
        }
    }
    Ok(selected)
}

/// The error for a name that the configuration does not define.
pub(super) fn unknown_resource(config: &Config, name: &str) -> Error {
    Object::Resource.unknown(name, config.resources().iter().map(|it| &it.name))
}

fn exit_code_for(error: &ResolveError) -> u8 {
    match error {
        ResolveError::UnknownResource { .. } | ResolveError::NotForThisNode { .. } => EXIT_USAGE,
        _ => EXIT_CONFIGURATION,
    }
}

/// Refuses a volume as the target of a command that applies only to whole resources.
pub(super) fn refuse_volume_target(target: &Target, verb: &str) -> Result<(), u8> {
    let (Some(name), Some(volume)) = (&target.resource, target.volume) else { return Ok(()) };
    remark!("{verb} applies to whole resources; name {name} without /{volume}");
    Err(EXIT_USAGE)
}

/// Runs `dump`: prints the whole configuration with the volumes of the cluster, or one resource.
pub(super) fn dump(common: &Common, target: &Target) -> anyhow::Result<u8> {
    if let Err(exit) = refuse_volume_target(target, "dump") {
        return Ok(exit);
    }
    let only = target.resource.as_deref();
    let volumes = if is_standard_input(common) { Vec::new() } else { super::storage::definitions(common, only) };
    // The cluster's definition of a volume takes precedence over the files, as it does in the daemon.
    let from_files =
        if only.is_some() && !volumes.is_empty() { Ok(String::new()) } else { dump_files(common, only, &volumes)? };
    let exit = from_files.as_ref().err().copied().unwrap_or(0);
    let mut text = from_files.unwrap_or_default();
    for (name, definition) in &volumes {
        let separator = if text.is_empty() || text.ends_with("\n\n") { "" } else { "\n" };
        text.extend([separator, RESOURCE_COMMENT, name, " is defined in the cluster log\n", definition]);
    }
    std::io::stdout().write_all(super::administer::escaped_on_terminal(&text).as_bytes())?;
    Ok(exit)
}

/// Returns the dump of the files, or of one resource in them, without the resources that `volumes` replaces. On errors,
/// prints them and returns the exit code.
fn dump_files(common: &Common, only: Option<&str>, volumes: &[(String, String)]) -> anyhow::Result<Result<String, u8>> {
    let node = node(common)?;
    Ok(load(common).and_then(|config| {
        let text = config.dump(&node);
        match only {
            Some(name) if config.lookup(name).is_some() => Ok(resource_section(&text, name)),
            Some(name) => {
                remark!("{}", unknown_resource(&config, name));
                Err(EXIT_USAGE)
            }
            None => {
                let replaced = volumes.iter().filter(|(name, _)| config.lookup(name).is_some());
                Ok(replaced.fold(text, |text, (name, _)| text.replacen(&resource_section(&text, name), "", 1)))
            }
        }
    }))
}

/// Runs `dump-xml`: prints the whole configuration with the volumes of the cluster, or one resource of this node, as XML.
pub(super) fn dump_xml(common: &Common, target: &Target) -> anyhow::Result<u8> {
    let node = node(common)?;
    let volumes = volume_configs(common, target.resource.as_deref());
    if let Some((name, volume)) = target.resource.as_ref().zip(volumes.first()) {
        std::io::stdout().write_all(volume.dump_xml_of(name, &node).unwrap_or_default().as_bytes())?;
        return Ok(0);
    }
    let mut config = match load(common) {
        Ok(config) => config,
        Err(exit) => return Ok(exit),
    };
    volumes.into_iter().for_each(|volume| config.add_resources(volume));
    let text = match &target.resource {
        None => config.dump_xml(),
        Some(name) => match config.resolve(name, &node) {
            Err(error @ (ResolveError::UnknownResource { .. } | ResolveError::NotForThisNode { .. })) => {
                remark!("{error}");
                return Ok(EXIT_USAGE);
            }
            _ => config.dump_xml_of(name, &node).unwrap_or_default(),
        },
    };
    std::io::stdout().write_all(text.as_bytes())?;
    Ok(0)
}

/// Extracts one resource from a dump: from its `# resource` comment up to the next one.
fn resource_section(text: &str, name: &str) -> String {
    let mut lines = text.lines().skip_while(|line| {
        let rest = line.strip_prefix(RESOURCE_COMMENT);
        !rest.is_some_and(|rest| rest.starts_with(&format!("{name} ")) || rest.starts_with(&format!("\"{name}\" ")))
    });
    let first = lines.next().into_iter();
    let rest = lines.take_while(|line| !line.starts_with(RESOURCE_COMMENT));
    let lines: Vec<&str> = first.chain(rest).collect();
    lines.join("\n").trim_end().to_owned() + "\n"
}

/// Returns the peer limit and the hash algorithms that this version supports.
pub(super) fn supported_limits() -> SupportedLimits {
    SupportedLimits {
        peers_max: shimai_config::MULTI_COPY_PEERS_MAX,
        macs: Hash::ALL.into_iter().filter(|hash| hash.is_cryptographic()).map(Hash::name).collect(),
        digests: Hash::ALL.into_iter().map(Hash::name).collect(),
    }
}

/// Runs `sample-config`: prints a sample configuration.
pub(super) fn sample() -> anyhow::Result<u8> {
    std::io::stdout().write_all(Config::sample_file().as_bytes())?;
    Ok(0)
}

/// Runs `why` when no daemon is reachable.
pub(super) fn why_no_daemon(common: &Common, target: &Target) -> anyhow::Result<u8> {
    let subject = target.resource.as_deref().unwrap_or("all");
    tell!("{subject}: no shimaid answers at {}", common.socket().display());
    tell!("    rule: a resource runs only while shimaid runs on its node");
    match read(common) {
        Ok(_) => {
            let run_dir = shell::quote(&common.run_dir.to_string_lossy());
            tell!(
                "    next: start shimaid --run-dir {} and then: shimai up {subject}",
                run_dir,
                subject = shell::quote(subject)
            )
        }
        Err(errors) => {
            errors.iter().for_each(|error| tell!("{subject}: {error}"));
            tell!("    rule: no resource is started from an invalid configuration\n    next: shimai lint");
        }
    }
    Ok(EXIT_EXECUTION)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn standard_input_is_read_once() {
        let input = StandardInput::default();
        assert_eq!(input.text(|| Ok(b"global {}".to_vec())).unwrap(), b"global {}");
        assert_eq!(input.text(|| unreachable!("the input is already at its end")).unwrap(), b"global {}");
    }

    #[test]
    fn dump_of_one_resource_is_its_section_of_the_full_dump() {
        let text = "# t\n\n# resource a on n: not ignored\n# defined at t:1\nresource a {\n}\n\n# resource ab on n: x\nresource ab {\n}\n";
        assert_eq!(resource_section(text, "a"), "# resource a on n: not ignored\n# defined at t:1\nresource a {\n}\n");
        assert_eq!(resource_section(text, "ab"), "# resource ab on n: x\nresource ab {\n}\n");
    }
}
