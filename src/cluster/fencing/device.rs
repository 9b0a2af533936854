//! The definition of a fence device: its agent, parameters, target nodes and action options.
//!
//! As in Pacemaker, parameters that start with `pcmk_` are for the manager, and the others are for the agent. Old names
//! (`ipaddr`, `login`, `passwd`, `port`) and new ones (`ip`, `username`, `password`, `plug`) are translated to those
//! that the agent supports.
//!
//! `machine` decides when to use a device, and `manager::fencing` runs its agent.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::hosts::{HostCheck, Hosts, PlugList};
use super::metadata::FenceMetadata;
use super::parameters::{FenceParameters, mask_secret, normalize};
use super::{built_in, power};
use crate::configuration::score::Score;
use crate::configuration::values::{boolean, duration};
use crate::configuration::{Configuration, Role, Service, ServiceKind};

/// The name of the device option whose only value is [`UNFENCING`].
pub const PROVIDES: &str = "provides";

/// The `provides` value for a device that must unfence each node before the node can be used.
pub const UNFENCING: &str = "unfencing";

/// The default number of attempts of an action within its timeout.
const ATTEMPTS_DEFAULT: u32 = 2;

/// Pairs of old and current names of fence agent parameters.
const RENAMED: &[(&str, &str)] = &[
    ("ipaddr", "ip"),
    ("login", "username"),
    ("passwd", "password"),
    ("passwd_script", "password_script"),
    ("port", "plug"),
    ("secure", "ssh"),
    ("cmd_prompt", "command_prompt"),
];

/// An action of a fence agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FenceVerb {
    /// Switch the node off and on again.
    Reboot,
    /// Switch the node off.
    Off,
    /// Switch the node on.
    On,
    /// List the nodes that the device can fence.
    List,
    /// Query whether a node is on.
    Status,
    /// Check that the device responds.
    Monitor,
}

impl FenceVerb {
    const ALL: [Self; 6] = [Self::Reboot, Self::Off, Self::On, Self::List, Self::Status, Self::Monitor];

    /// The action's name in the fence agent API.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Reboot => "reboot",
            Self::Off => "off",
            Self::On => "on",
            Self::List => "list",
            Self::Status => "status",
            Self::Monitor => "monitor",
        }
    }
}

impl fmt::Display for FenceVerb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// Why the definition of a fence device is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum DeviceError {
    /// A `pcmk_` option is unknown.
    #[error("device {device}: there is no option {name}")]
    Unknown {
        /// The device's name.
        device: String,
        /// The unknown option.
        name: String,
    },
    /// An option has an invalid value.
    #[error("device {device}: {name}={value:?} must be {allowed}")]
    Value {
        /// The device's name.
        device: String,
        /// The option's name.
        name: String,
        /// The invalid value.
        value: String,
        /// A description of the allowed values.
        allowed: &'static str,
    },
    /// The parameter is one that the manager sets for each call.
    #[error("device {device}: {name} is set for each action and cannot be configured; set {instead} instead")]
    Reserved {
        /// The device's name.
        device: String,
        /// The reserved parameter.
        name: String,
        /// The options to use instead.
        instead: &'static str,
    },
}

/// The options for one action of a device (`pcmk_ACTION_action`, `_timeout` and `_retries`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActionOptions {
    /// The action name to send to the agent instead of the usual one.
    pub word: Option<String>,
    /// The action's timeout.
    pub timeout: Option<Duration>,
    /// The number of attempts within the timeout.
    pub tries: Option<u32>,
}

/// The delay before a device fences a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delays {
    /// The fixed delay (`pcmk_delay_base`).
    pub base: Duration,
    /// Fixed delays for individual target nodes.
    pub base_for: BTreeMap<String, Duration>,
    /// The maximum delay (`pcmk_delay_max`). The actual delay is random between the fixed one and this.
    pub max: Duration,
}

/// A fence device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceDevice {
    /// The device's name.
    pub name: String,
    /// The agent: a `fence_*` program, or a built-in one.
    pub agent: String,
    /// The parameters for the agent.
    pub parameters: FenceParameters,
    /// The nodes that the device can fence.
    pub hosts: Hosts,
    /// The options for individual actions.
    pub manners: BTreeMap<FenceVerb, ActionOptions>,
    /// The maximum number of concurrent actions; `None` is unlimited.
    pub calls_max: Option<usize>,
    /// The delay before fencing.
    pub delays: Delays,
    /// Whether the device cuts the power, if the operator has set `switches-power`.
    pub switches_power: Option<bool>,
    /// Whether the device must unfence each node first (`provides=unfencing`).
    #[serde(default)]
    pub provides_unfencing: bool,
    /// The agent's metadata; `None` if it could not be queried.
    pub metadata: Option<FenceMetadata>,
}

impl FenceDevice {
    /// Parses the parameters of a device.
    ///
    /// # Errors
    /// If an option for the manager is unknown or invalid. The agent's own parameters are not validated here.
    pub fn read(name: &str, agent: &str, parameters: &BTreeMap<String, String>) -> Result<Self, DeviceError> {
        let mut device = Self { name: name.into(), agent: agent.into(), calls_max: Some(1), ..Self::default() };
        device.metadata = built_in::metadata(agent);
        for (name, value) in parameters {
            device.set_option(&normalize(name), name, value)?;
        }
        Ok(device)
    }

    /// The enabled devices that are not banned from `node`, and the errors of the invalid ones.
    #[must_use]
    pub fn all_of(configuration: &Configuration, node: &str) -> (Vec<Self>, Vec<DeviceError>) {
        let is_banned = |service: &Service| {
            let mut rules =
                configuration.locations.iter().filter(|rule| rule.service == service.id && rule.node == node);
            rules.any(|rule| rule.score == Score::NEVER)
        };
        Self::all_except(configuration, is_banned)
    }

    /// The enabled devices for which `is_banned` is false, and the errors of the invalid ones.
    pub(crate) fn all_except(
        configuration: &Configuration,
        is_banned: impl Fn(&Service) -> bool,
    ) -> (Vec<Self>, Vec<DeviceError>) {
        let mut devices = Vec::new();
        let mut errors = Vec::new();
        let mut open: Vec<&Service> = configuration.services.iter().rev().collect();
        while let Some(service) = open.pop() {
            match &service.kind {
                ServiceKind::Group(members) => open.extend(members.iter().rev()),
                ServiceKind::Clone(inner) => open.push(inner),
                ServiceKind::Primitive(primitive) => {
                    let is_disabled = service.meta.target_role == Some(Role::Stopped);
                    let agent =
                        primitive.agent.strip_prefix("stonith:").filter(|_| !is_disabled && !is_banned(service));
                    match agent.map(|agent| Self::read(&service.id, agent, &primitive.parameters)) {
                        Some(Ok(device)) => devices.push(device),
                        Some(Err(error)) => errors.push(error),
                        None => {}
                    }
                }
            }
        }
        (devices, errors)
    }

    fn set_option(&mut self, name: &str, given_name: &str, value: &str) -> Result<(), DeviceError> {
        let invalid = |allowed| {
            let device = self.name.clone();
            let name = given_name.to_owned();
            let value = mask_secret(given_name, value).to_owned();
            DeviceError::Value { device, name, value, allowed }
        };
        let time = || duration(value).ok_or_else(|| invalid("a duration such as 5, 5s or 2min"));
        match name {
            "pcmk_host_list" => self.hosts.list = super::hosts::names(value),
            "pcmk_host_map" => {
                self.hosts.plugs = super::hosts::pairs(value).ok_or_else(|| invalid("like node1:1;node2:2,3"))?;
            }
            "pcmk_host_check" => {
                let check = HostCheck::parse(value);
                self.hosts.check = Some(check.ok_or_else(|| invalid("static-list, dynamic-list, status or none"))?);
            }
            "pcmk_host_argument" => self.hosts.argument = Some(value.to_owned()),
            "pcmk_action_limit" => {
                self.calls_max = match value {
                    "-1" => None,
                    _ => Some(
                        value
                            .parse()
                            .ok()
                            .filter(|limit| *limit > 0)
                            .ok_or_else(|| invalid("1 or more, or -1 for any number"))?,
                    ),
                };
            }
            "pcmk_delay_max" => self.delays.max = time()?,
            "pcmk_delay_base" => match duration(value) {
                Some(base) => self.delays.base = base,
                None => {
                    let pairs = super::hosts::pairs(value).unwrap_or_default();
                    let times = pairs.iter().map(|(node, time)| Some((node.clone(), duration(time)?)));
                    let times = times.collect::<Option<BTreeMap<_, _>>>().filter(|times| !times.is_empty());
                    self.delays.base_for =
                        times.ok_or_else(|| invalid("a duration, or one per node such as node1:5s;node2:0"))?;
                }
            },
            "switches_power" => self.switches_power = Some(boolean(value).ok_or_else(|| invalid("yes or no"))?),
            PROVIDES => {
                self.provides_unfencing = (value == UNFENCING).then_some(true).ok_or_else(|| invalid(UNFENCING))?
            }
            "action" | "option" => {
                let instead = "pcmk_reboot_action or pcmk_off_action";
                return Err(DeviceError::Reserved { device: self.name.clone(), name: given_name.into(), instead });
            }
            _ if name.starts_with("pcmk_") => {
                let lookup = FenceVerb::ALL
                    .into_iter()
                    .find_map(|verb| Some((verb, name[5..].strip_prefix(verb.word())?.strip_prefix('_')?)));
                let unknown = || DeviceError::Unknown { device: self.name.clone(), name: given_name.into() };
                let (verb, what) = lookup.ok_or_else(unknown)?;
                let mut options = self.manners.get(&verb).cloned().unwrap_or_default();
                match what {
                    "action" => options.word = Some(value.to_owned()),
                    "timeout" => options.timeout = Some(time()?),
                    "retries" => {
                        let attempts = value.parse().ok().filter(|attempts| (1..=100).contains(attempts));
                        options.tries = Some(attempts.ok_or_else(|| invalid("1 to 100"))?);
                    }
                    _ => return Err(unknown()),
                }
                self.manners.insert(verb, options);
            }
            _ => {
                self.parameters.0.insert(given_name.to_owned(), value.to_owned());
            }
        }
        Ok(())
    }

    /// The action name that the agent receives for `verb`, after any override.
    #[must_use]
    pub fn word(&self, verb: FenceVerb) -> &str {
        self.manners.get(&verb).and_then(|options| options.word.as_deref()).unwrap_or(verb.word())
    }

    /// Whether the agent's metadata lists the action.
    #[must_use]
    pub fn offers(&self, verb: FenceVerb) -> bool {
        self.metadata.as_ref().is_some_and(|metadata| metadata.offers(self.word(verb)))
    }

    /// The timeout of an action: the configured one, or else `default`, raised to the device's minimum.
    #[must_use]
    pub fn timeout(&self, verb: FenceVerb, default: Duration) -> Duration {
        let configured = self.manners.get(&verb).and_then(|options| options.timeout);
        configured.unwrap_or_else(|| default.max(built_in::timeout_min(self)))
    }

    /// The number of attempts of an action within its timeout.
    #[must_use]
    pub fn tries(&self, verb: FenceVerb) -> u32 {
        self.manners.get(&verb).and_then(|options| options.tries).unwrap_or(ATTEMPTS_DEFAULT)
    }

    /// How to determine which nodes the device can fence: as configured, or else the best method available.
    #[must_use]
    pub fn host_check(&self) -> HostCheck {
        let has_names = !self.hosts.list.is_empty() || !self.hosts.plugs.is_empty();
        self.hosts.check.unwrap_or(match has_names {
            true => HostCheck::StaticList,
            false if self.offers(FenceVerb::List) => HostCheck::DynamicList,
            false if self.offers(FenceVerb::Status) => HostCheck::Status,
            false => HostCheck::None,
        })
    }

    /// Whether this is a power fence device whose result can be verified. A node that it switches off keeps nothing in
    /// memory, sends nothing, and returns as a new incarnation. A node that is only cut off from storage or the network
    /// would keep running, and could fence back.
    #[must_use]
    pub fn ends_the_run(&self) -> bool {
        let cuts_network = self
            .parameters
            .0
            .iter()
            .any(|(name, value)| normalize(name) == "network_fencing" && boolean(value).unwrap_or(true));
        let is_power = self.switches_power.unwrap_or_else(|| power::is_known(&self.agent));
        is_power
            && !cuts_network
            && !self.provides_unfencing
            && !built_in::is_built_in(&self.agent)
            && self.offers(FenceVerb::Status)
    }

    /// Builds the agent's standard input for an action.
    #[must_use]
    pub fn input(&self, verb: FenceVerb, node: Option<&str>, listing: Option<&PlugList>) -> FenceParameters {
        let mut input = BTreeMap::new();
        for (name, value) in &self.parameters.0 {
            input.insert(self.agent_parameter_name(name), value.clone());
        }
        input.insert("action".into(), self.word(verb).into());
        if let Some(node) = node {
            input.insert("nodename".into(), node.into());
            if let Some(argument) = self.plug_argument() {
                // A configured plug is kept: such a device serves one node.
                let is_open = input.get(&argument).is_none_or(|configured| configured == "dynamic");
                if is_open {
                    input.insert(argument, self.hosts.plug(node, listing));
                }
            }
        }
        FenceParameters(input)
    }

    /// The name of the agent parameter that selects the plug.
    fn plug_argument(&self) -> Option<String> {
        match self.hosts.argument.as_deref() {
            Some("none") => None,
            Some(argument) => Some(argument.to_owned()),
            None => {
                let knows =
                    |name: &&str| self.metadata.as_ref().is_some_and(|metadata| metadata.parameter(name).is_some());
                ["plug", "port"].into_iter().find(knows).map(str::to_owned)
            }
        }
    }

    /// Translates a parameter name to the one that the agent uses. An unknown name is returned unchanged.
    fn agent_parameter_name(&self, name: &str) -> String {
        let Some(metadata) = &self.metadata else { return name.to_owned() };
        let plain = normalize(name);
        let newer =
            metadata.parameters.iter().find(|known| known.obsoletes.as_deref().map(normalize).as_ref() == Some(&plain));
        let alias = RENAMED.iter().find_map(|(old, new)| match plain == *old {
            true => Some(*new),
            false => (plain == *new).then_some(*old),
        });
        let known =
            newer.or_else(|| metadata.parameter(name)).or_else(|| alias.and_then(|alias| metadata.parameter(alias)));
        known.map_or_else(|| name.to_owned(), |known| known.name.clone())
    }

    /// Whether the agent requires unfencing but `provides=unfencing` is not set. No node is then ever unfenced, so a
    /// reported success would mean nothing.
    #[must_use]
    pub fn lacks_unfencing(&self) -> bool {
        !self.provides_unfencing && self.metadata.as_ref().is_some_and(FenceMetadata::lets_in)
    }

    /// Warnings about secrets that are stored in the configuration.
    #[must_use]
    pub fn advice(&self) -> Vec<String> {
        let plain = self.parameters.0.iter().filter(|(name, value)| mask_secret(name, value) != value.as_str());
        plain
            .map(|(name, _)| {
                format!("{name} is stored in the configuration; use {name}=@/FILE to read it from a file instead")
            })
            .collect()
    }

    /// Validates the device against its agent's metadata, and returns all faults.
    #[must_use]
    pub fn faults(&self) -> Vec<String> {
        let Some(metadata) = &self.metadata else { return vec![format!("cannot run the agent {}", self.agent)] };
        if self.lacks_unfencing() {
            return vec![format!("{} requires unfencing; set {PROVIDES}={UNFENCING}", self.agent)];
        }
        let input = self.input(FenceVerb::Off, Some("node"), None);
        let is_set = |name: &str| input.0.keys().any(|configured| normalize(configured) == normalize(name));
        let mut errors = Vec::new();
        for wanted in metadata.parameters.iter().filter(|wanted| wanted.is_required && !wanted.is_deprecated) {
            if !is_set(&wanted.name) && wanted.default.is_none() {
                errors.push(format!("{} is missing", wanted.name));
            }
        }
        let unknown =
            self.parameters.0.keys().filter(|name| metadata.parameter(&self.agent_parameter_name(name)).is_none());
        errors.extend(unknown.map(|name| format!("{} has no parameter {name}", self.agent)));
        if !self.offers(FenceVerb::Off) && !self.offers(FenceVerb::Reboot) {
            errors.push(format!("{} supports neither reboot nor off", self.agent));
        }
        errors
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fencing::metadata::tests::POWER;

    fn device(parameters: &[(&str, &str)]) -> Result<FenceDevice, DeviceError> {
        let parameters = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let device = FenceDevice::read("bmc", "fence_ipmilan", &parameters)?;
        Ok(FenceDevice { metadata: FenceMetadata::parse(POWER).ok(), ..device })
    }

    #[test]
    fn agent_input_uses_the_parameter_names_from_its_metadata() {
        let device = device(&[
            ("ipaddr", "192.0.2.1"),
            ("password", "@/etc/secret"),
            ("Strange", "x"),
            ("pcmk_host_map", "n1:1;n2:2,3"),
            ("pcmk_reboot_action", "off"),
        ])
        .unwrap();
        let lookup = |verb, node| device.input(verb, node, None).to_string();
        let rest = "ip=192.0.2.1 nodename=n2 password=@/etc/secret plug=2,3";
        assert_eq!(lookup(FenceVerb::Off, Some("n2")), format!("Strange=x action=off {rest}"));
        assert_eq!(lookup(FenceVerb::Reboot, Some("n2")), format!("Strange=x action=off {rest}"));
        assert_eq!(lookup(FenceVerb::Monitor, None), "Strange=x action=monitor ip=192.0.2.1 password=@/etc/secret");
        assert_eq!(device.faults(), ["fence_ipmilan has no parameter Strange"]);
    }

    #[test]
    fn configured_plug_is_not_replaced_by_the_node_name() {
        let lookup = |parameters: &[(&str, &str)]| {
            device(parameters).unwrap().input(FenceVerb::Off, Some("n1"), None).to_string()
        };
        assert_eq!(lookup(&[("port", "7")]), "action=off nodename=n1 plug=7");
        assert_eq!(lookup(&[]), "action=off nodename=n1 plug=n1");
        assert_eq!(lookup(&[("pcmk_host_argument", "none")]), "action=off nodename=n1");
        assert_eq!(lookup(&[("pcmk_host_argument", "uuid")]), "action=off nodename=n1 uuid=n1");
    }

    #[test]
    fn invalid_device_option_is_refused_with_the_allowed_values() {
        for (name, value, fragment) in [
            ("pcmk_host_chck", "none", "there is no option pcmk_host_chck"),
            ("pcmk_off_tmeout", "1", "there is no option pcmk_off_tmeout"),
            ("pcmk_host_check", "maybe", "must be static-list, dynamic-list, status or none"),
            ("pcmk_delay_base", "soon", "one per node such as node1:5s;node2:0"),
            ("pcmk_off_retries", "0", "must be 1 to 100"),
            ("pcmk_action_limit", "0", "1 or more"),
            ("action", "off", "pcmk_reboot_action"),
        ] {
            let error = device(&[(name, value)]).unwrap_err().to_string();
            assert!(error.starts_with("device bmc: ") && error.contains(fragment), "{error}");
        }
    }

    #[test]
    fn only_power_fence_devices_count_as_stopping_a_node() {
        let with = |parameters: &[(&str, &str)], agent: &str| {
            FenceDevice { agent: agent.into(), ..device(parameters).unwrap() }.ends_the_run()
        };
        assert!(with(&[], "fence_ipmilan"));
        assert!(!with(&[], "fence_brocade") && !with(&[], "fence_of_our_own"));
        assert!(with(&[("switches-power", "yes")], "fence_of_our_own"));
        assert!(!with(&[("provides", "unfencing")], "fence_ipmilan"));
        assert!(!with(&[("switches-power", "no")], "fence_ipmilan"));
        assert!(!with(&[("network-fencing", "1")], "fence_azure_arm"));
        assert!(!with(&[("switches-power", "yes")], built_in::POISON_PILL));
    }
}
