//! Decides which options of a resource are automatic. Each node derives that from its own configuration.

use std::borrow::Cow;
use std::path::Path;

use shimai_config::Config;
use shimai_replica::AutomaticOptions;

use super::node::Node;
use super::running::RunningResource;
use crate::host::error::RequestError;
use crate::host::volume_files;

/// The options that select DRBD's resync rate controller.
const RESYNC_OPTIONS: [&str; 5] = ["resync-rate", "c-plan-ahead", "c-delay-target", "c-fill-target", "c-min-rate"];

/// Gives a running resource the automatic options of `config`, which includes the operator's overrides.
pub(crate) fn apply(node: &Node, config: &Config, running: &RunningResource) -> Result<(), RequestError> {
    let name = running.name();
    let config = defining_config(node, config, name)?;
    let is_in_catalog = volume_files::definition_path(node, name).is_some();
    running.set_automatic_options(choose(&config, name, node.has_grants(name) == Some(true), is_in_catalog))
}

/// Returns `config`, unless the definition of a catalog volume takes precedence as in `Node::resolve`.
fn defining_config<'a>(node: &Node, config: &'a Config, name: &str) -> Result<Cow<'a, Config>, RequestError> {
    let is_other_file =
        volume_files::definition_path(node, name).is_some_and(|path| path != Path::new(config.main_file()));
    Ok(if is_other_file { Cow::Owned(node.config_for(name)?) } else { Cow::Borrowed(config) })
}

fn choose(config: &Config, name: &str, is_managed: bool, is_in_catalog: bool) -> AutomaticOptions {
    let is_unset = |options: &[&str]| !config.sets_any(name, options);
    let tunes_resync = is_in_catalog || config.explicit_value(name, &["resync-controller"]) == Some("auto");
    AutomaticOptions {
        disk_timeout: is_managed && is_unset(&["disk-timeout"]),
        request_timeout: is_managed && is_unset(&["timeout", "ko-count"]),
        ping: is_managed && is_unset(&["ping-int", "ping-timeout"]),
        resync_rate: tunes_resync && is_unset(&RESYNC_OPTIONS),
        resync_max_rate: tunes_resync && is_unset(&["c-max-rate"]),
        resync_digests: tunes_resync,
        size: is_in_catalog,
        al_extents: is_in_catalog && is_unset(&["al-extents"]),
    }
}

#[cfg(test)]
mod tests {
    use shimai_config::MemoryFiles;

    use super::*;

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
    fn a_resource_can_opt_in_to_the_automatic_resync_controller() {
        let chosen = |own: &str| {
            let chosen = choose(&config("net { resync-controller auto; }", own), "r0", false, false);
            (chosen.resync_rate, chosen.resync_max_rate)
        };
        assert_eq!(chosen(""), (true, true));
        assert_eq!(chosen("disk { c-max-rate 100M; }"), (true, false));
        assert_eq!(chosen("disk { c-min-rate 250; }"), (false, true));
        assert_eq!(chosen("net { resync-controller drbd; }"), (false, false));
    }

    #[test]
    fn an_explicit_option_wins_even_if_it_has_the_default_value() {
        let config = config("net { ko-count 7; }", "disk { disk-timeout 0; }");
        let expected = AutomaticOptions { disk_timeout: false, request_timeout: false, ..AutomaticOptions::ALL };
        assert_eq!(choose(&config, "r0", true, true), expected);
    }
}
