//! Decides which options of a resource are automatic. Each node derives that from its own configuration.

use super::error::RequestError;
use super::node::Node;
use super::running::RunningResource;
use super::volumes;
use crate::config::Config;
use crate::replica::AutomaticOptions;

const RESYNC_OPTIONS: [&str; 6] =
    ["resync-rate", "c-plan-ahead", "c-delay-target", "c-fill-target", "c-max-rate", "c-min-rate"];

/// Gives a running resource the automatic options that follow from `config`, which includes the operator's overrides.
pub(super) fn apply(node: &Node, config: &Config, running: &RunningResource) -> Result<(), RequestError> {
    let name = running.name();
    let path = volumes::definition_path(node, name);
    // As in `Node::resolve`, the definition of a catalog volume takes precedence.
    let is_other_file = path.as_deref().is_some_and(|path| path != std::path::Path::new(config.main_file()));
    let definition = is_other_file.then(|| node.config_for(name)).transpose()?;
    let is_managed = node.has_grants(name) == Some(true);
    running.set_automatic_options(choose(definition.as_ref().unwrap_or(config), name, is_managed, path.is_some()))
}

fn choose(config: &Config, name: &str, is_managed: bool, is_in_catalog: bool) -> AutomaticOptions {
    let is_unset = |options: &[&str]| !config.sets_any(name, options);
    AutomaticOptions {
        disk_timeout: is_managed && is_unset(&["disk-timeout"]),
        request_timeout: is_managed && is_unset(&["timeout", "ko-count"]),
        ping: is_managed && is_unset(&["ping-int", "ping-timeout"]),
        resync_rate: is_in_catalog && is_unset(&RESYNC_OPTIONS),
        al_extents: is_in_catalog && is_unset(&["al-extents"]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::MemoryFiles;

    fn config(common: &str, own: &str) -> Config {
        let text = format!(
            "common {{ {common} }} resource r0 {{ {own} device minor 0; disk /d; meta-disk internal; \
             on a {{ address 10.0.0.1:7788; }} on b {{ address 10.0.0.2:7788; }} }}"
        );
        Config::load("r0.res", &MemoryFiles::single("r0.res", text)).unwrap()
    }

    #[test]
    fn an_unmanaged_resource_has_no_automatic_option() {
        assert_eq!(choose(&config("", ""), "r0", false, false), AutomaticOptions::default());
        assert_eq!(choose(&config("", ""), "r0", true, true), AutomaticOptions::ALL);
    }

    #[test]
    fn an_explicit_option_wins_even_if_it_has_the_default_value() {
        let config = config("net { ko-count 7; }", "disk { disk-timeout 0; }");
        let expected = AutomaticOptions { disk_timeout: false, request_timeout: false, ..AutomaticOptions::ALL };
        assert_eq!(choose(&config, "r0", true, true), expected);
    }
}
