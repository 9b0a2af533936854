//! Agents: the full name that pcs and crmsh find for a short one, and the operations that pcs adds for each.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::omission::Omission;
use super::step::{ImportStep, OperationDefinition, Pairs, pair};
use shimai_cluster::agents::name::PACEMAKER_AGENTS;
use shimai_cluster::agents::{AgentMetadata, AgentName};
use shimai_cluster::configuration::option_value::OptionValue;

/// Agents that become the built-in `volume`.
pub(super) const DRBD_AGENTS: [&str; 2] = ["ocf:linbit:drbd", "ocf:heartbeat:drbd"];

/// An operation that an agent recommends: name, timeout and interval in seconds, and role.
type RecommendedOperation = (&'static str, u64, u64, Option<&'static str>);

/// What Pacemaker reports for classes without metadata of their own, and what DRBD's agent recommends.
const UNIT: &[RecommendedOperation] = &[("start", 100, 0, None), ("stop", 100, 0, None), ("monitor", 100, 60, None)];
const INIT_SCRIPT: &[RecommendedOperation] =
    &[("start", 15, 0, None), ("stop", 15, 0, None), ("monitor", 15, 15, None)];
const DRBD: &[RecommendedOperation] = &[
    ("start", 240, 0, None),
    ("promote", 90, 0, None),
    ("demote", 90, 0, None),
    ("notify", 90, 0, None),
    ("stop", 100, 0, None),
    ("monitor", 20, 20, Some("Unpromoted")),
    ("monitor", 20, 10, Some("Promoted")),
];

/// The interval of a monitor for which neither the command nor the agent gives one.
pub(super) const PCS_MONITOR_INTERVAL: &str = "60s";

/// Parameter names: the old one and the new one.
pub(super) type ParameterRenames = &'static [(&'static str, &'static str)];

/// Linux-HA's fencing plugins, the fence agents for the same hardware, and their parameters.
const PLUGINS: [(&str, &str, ParameterRenames); 3] = [
    (
        "external/ipmi",
        "fence_ipmilan",
        &[
            ("hostname", "pcmk_host_list"),
            ("ipaddr", "ip"),
            ("userid", "username"),
            ("passwd", "password"),
            ("priv", "privlvl"),
            ("ipmitool", "ipmitool_path"),
        ],
    ),
    (
        "external/riloe",
        "fence_ilo",
        &[
            ("hostlist", "pcmk_host_list"),
            ("ilo_hostname", "ip"),
            ("ilo_user", "username"),
            ("ilo_password", "password"),
            ("ilo_protocol", "ribcl_version"),
        ],
    ),
    ("external/sbd", "poison-pill", &[("sbd_device", "disk")]),
];

/// The agents of this machine.
pub(super) struct InstalledAgents<'a> {
    installed: &'a [String],
    describe: &'a mut dyn FnMut(&str) -> Option<AgentMetadata>,
    metadata_cache: BTreeMap<String, Option<AgentMetadata>>,
}

impl<'a> InstalledAgents<'a> {
    pub(super) fn new(installed: &'a [String], describe: &'a mut dyn FnMut(&str) -> Option<AgentMetadata>) -> Self {
        Self { installed, describe, metadata_cache: BTreeMap::new() }
    }

    pub(super) fn metadata(&mut self, agent: &str) -> Option<&AgentMetadata> {
        if !self.metadata_cache.contains_key(agent) {
            let metadata = self.installed.iter().any(|it| it == agent).then(|| (self.describe)(agent)).flatten();
            self.metadata_cache.insert(agent.to_owned(), metadata);
        }
        self.metadata_cache.get(agent)?.as_ref()
    }

    /// Whether the agent is known to be missing on this machine.
    pub(super) fn is_missing(&self, agent: &str) -> bool {
        agent.starts_with("ocf:") && !self.installed.is_empty() && self.installed.iter().all(|it| it != agent)
    }

    /// Adds the class and the provider where they are missing.
    pub(super) fn full_name(&self, written: &str) -> String {
        // Status output prints two colons after the class.
        let written = written.replacen("ocf::", "ocf:", 1);
        let kind = written.strip_prefix("ocf:").unwrap_or(&written);
        if kind.contains(':') || kind.starts_with('@') || kind.parse::<AgentName>().is_ok() {
            return written;
        }
        if kind.starts_with("fence_") {
            return format!("stonith:{kind}");
        }
        let found =
            self.installed.iter().filter(|it| it.rsplit(':').next().is_some_and(|it| it.eq_ignore_ascii_case(kind)));
        let rank =
            |name: &&String| (!name.ends_with(kind), !name.contains(":heartbeat:"), !name.contains(":pacemaker:"));
        found.min_by_key(rank).cloned().unwrap_or_else(|| match kind {
            "drbd" => DRBD_AGENTS[0].to_owned(),
            _ if PACEMAKER_AGENTS.contains(&kind) => format!("ocf:pacemaker:{kind}"),
            _ => format!("ocf:heartbeat:{kind}"),
        })
    }

    /// The operations that `pcs resource create` adds by default, or `None` if the agent's metadata is not available.
    pub(super) fn recommended(&mut self, agent: &str) -> Option<Vec<OperationDefinition>> {
        let seconds = |(name, timeout, interval, role): &RecommendedOperation| {
            let [timeout, interval] = [timeout, interval].map(|it| Duration::from_secs(*it));
            (*name, Some(timeout), Some(interval), *role, None, None)
        };
        let advice: Vec<_> = match (self.metadata(agent), agent.split(':').next()) {
            (Some(metadata), _) => metadata
                .operations
                .iter()
                .map(|it| {
                    (it.name.as_str(), it.timeout, it.interval, it.role.as_deref(), it.depth.as_deref(), it.start_delay)
                })
                .collect(),
            (_, Some("systemd" | "service")) => UNIT.iter().map(seconds).collect(),
            (_, Some("lsb")) => INIT_SCRIPT.iter().map(seconds).collect(),
            _ if DRBD_AGENTS.contains(&agent) => DRBD.iter().map(seconds).collect(),
            (_, Some("ocf")) => return None,
            _ => Vec::new(),
        };
        let mut operations = Vec::new();
        let mut used = BTreeSet::new();
        for (name, timeout, interval, role, depth, delay) in advice.into_iter().filter(|it| it.0 != "status") {
            let mut interval = interval.unwrap_or(Duration::from_secs(if name == "monitor" { 60 } else { 0 }));
            // pcs makes equal intervals distinct by adding seconds.
            while !used.insert((name, interval)) && name == "monitor" {
                interval = interval.saturating_add(Duration::from_secs(1));
            }
            let options = [
                ("interval", Some(interval.show())),
                ("timeout", timeout.map(|it| it.show())),
                ("role", role.map(str::to_owned)),
                ("OCF_CHECK_LEVEL", depth.filter(|depth| *depth != "0").map(str::to_owned)),
                ("start-delay", delay.map(|it| it.show())),
            ];
            let options = options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
            operations.push(OperationDefinition { name: name.to_owned(), options });
        }
        Some(operations)
    }
}

/// Replaces a Linux-HA fencing plugin by the fence agent for the same hardware. Returns a warning if it did.
/// The error is a plugin that has no such agent.
pub(super) fn replace_plugin(kind: &mut String, parameters: &mut Pairs) -> Result<Option<ImportStep>, Omission> {
    let Some((plugin, agent, renamed)) = PLUGINS.iter().find(|(plugin, ..)| plugin == kind) else {
        let why = Omission::Plugin { kind: kind.to_string() };
        return if kind.contains('/') { Err(why) } else { Ok(None) };
    };
    for parameter in parameters.iter_mut() {
        if parameter.0 == "interface" {
            *parameter = pair("lanplus", if parameter.1 == "lanplus" { "1" } else { "0" });
        } else if let Some((_, new)) = renamed.iter().find(|(old, _)| *old == parameter.0) {
            (*new).clone_into(&mut parameter.0);
        }
    }
    (*agent).clone_into(kind);

    Ok(Some(ImportStep::Warning(format!(
        "the plugin {plugin} is replaced by {agent}; check its parameters with `shimai stonith describe {agent}`"
    ))))
}
