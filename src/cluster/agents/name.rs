//! Names of agents: `class:provider:type`, `class:type`, or the bare name of a kind that is built in.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// Agents that only Pacemaker provides. They are recognized where they are not installed.
pub const PACEMAKER_AGENTS: [&str; 12] = [
    "ClusterMon",
    "HealthCPU",
    "HealthIOWait",
    "HealthSMART",
    "SysInfo",
    "SystemHealth",
    "attribute",
    "controld",
    "ifspeed",
    "o2cb",
    "ping",
    "remote",
];

/// The name of a resource agent or fence agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgentName {
    /// The agent's class, which determines how it is called.
    pub class: AgentClass,
    /// The agent's type within its class: the script, unit, plugin or built-in name.
    pub kind: String,
}

/// The class of an agent, which determines its calling convention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AgentClass {
    /// Open Cluster Framework: a program that gets its parameters in the environment.
    Ocf {
        /// The OCF provider: the directory that contains the agent.
        provider: String,
    },
    /// An init script.
    Lsb,
    /// A systemd unit.
    Systemd,
    /// A systemd unit if one exists, otherwise an init script.
    Service,
    /// A Nagios plugin, which only monitors.
    Nagios,
    /// A fence agent.
    Stonith,
    /// A built-in agent.
    Native(Native),
}

/// The built-in agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Native {
    /// A replicated volume, which is writable where it is promoted.
    Volume,
    /// A virtual IP address.
    Vip,
    /// A local block device for a replicated volume, on the node that serves it.
    Disk,
    /// A file system on a device.
    Mount,
    /// A service that shell commands start, stop and monitor.
    Exec,
    /// A health check that sends an HTTP request.
    Http,
    /// A health check that connects to a TCP port.
    Tcp,
    /// A health check that runs an SQL query.
    Sql,
}

/// Each built-in agent with its name.
const NATIVE: &[(Native, &str)] = &[
    (Native::Volume, "volume"),
    (Native::Vip, "vip"),
    (Native::Disk, "disk"),
    (Native::Mount, "mount"),
    (Native::Exec, "exec"),
    (Native::Http, "http"),
    (Native::Tcp, "tcp"),
    (Native::Sql, "sql"),
];

/// The optional class prefix of built-in agents, as in `shimai:vip`.
const NATIVE_CLASS: &str = "shimai";

impl Native {
    /// The built-in agent's name in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        NATIVE.iter().find(|(kind, _)| *kind == self).map(|(_, name)| *name).expect("every kind has a table entry")
    }

    /// All built-in agents.
    pub fn all() -> impl Iterator<Item = Self> {
        NATIVE.iter().map(|(kind, _)| *kind)
    }
}

/// Why an agent name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AgentNameError {
    /// The name is empty.
    #[error("the resource has no agent")]
    Missing,
    /// There is no built-in agent of this name.
    #[error("there is no built-in agent {0:?}; use one of {known}, or ocf:PROVIDER:TYPE, systemd:UNIT or lsb:SCRIPT", known = native_names())]
    Native(String),
    /// The agent name has this unknown class.
    #[error("unknown agent class {0:?}; the classes are ocf, systemd, service, lsb, nagios, stonith and shimai")]
    Class(String),
    /// The name has too few or too many parts for its class.
    #[error("{found:?}: agents of this class are named {form}")]
    Form {
        /// The name as written.
        found: String,
        /// The form that the agent name should have.
        form: &'static str,
    },
    /// The name has characters that could lead out of the agent directory.
    #[error("invalid agent name {0:?}: only letters, digits and . _ - @ : \\ are allowed")]
    Characters(String),
}

fn native_names() -> String {
    NATIVE.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(", ")
}

impl FromStr for AgentName {
    type Err = AgentNameError;

    fn from_str(text: &str) -> Result<Self, AgentNameError> {
        let form = |form| AgentNameError::Form { found: text.into(), form };
        let Some((class, rest)) = text.split_once(':') else { return parse_native(text) };
        let is_safe_file_name = |class, form_of_class| match is_safe_file_name(rest) {
            _ if rest.is_empty() => Err(form(form_of_class)),
            true => Ok(Self { class, kind: rest.into() }),
            false => Err(AgentNameError::Characters(text.into())),
        };
        match class {
            "ocf" => match rest.split_once(':') {
                Some((provider, kind)) if !provider.is_empty() && !kind.is_empty() && !kind.contains(':') => {
                    if !self::is_safe_file_name(provider) || !self::is_safe_file_name(kind) {
                        return Err(AgentNameError::Characters(text.into()));
                    }
                    Ok(Self { class: AgentClass::Ocf { provider: provider.into() }, kind: kind.into() })
                }
                _ => Err(form("ocf:PROVIDER:TYPE")),
            },
            "lsb" => is_safe_file_name(AgentClass::Lsb, "lsb:SCRIPT"),
            "systemd" => is_safe_file_name(AgentClass::Systemd, "systemd:UNIT"),
            "service" => is_safe_file_name(AgentClass::Service, "service:NAME"),
            "nagios" => is_safe_file_name(AgentClass::Nagios, "nagios:PLUGIN"),
            "stonith" => is_safe_file_name(AgentClass::Stonith, "stonith:AGENT"),
            NATIVE_CLASS => parse_native(rest),
            _ => Err(AgentNameError::Class(class.into())),
        }
    }
}

fn parse_native(text: &str) -> Result<AgentName, AgentNameError> {
    if text.is_empty() {
        return Err(AgentNameError::Missing);
    }
    let (kind, name) =
        NATIVE.iter().find(|(_, name)| *name == text).ok_or_else(|| AgentNameError::Native(text.into()))?;
    Ok(AgentName { class: AgentClass::Native(*kind), kind: (*name).into() })
}

/// Whether a part of a name is safe as a file name in the agent directory. systemd units may contain `@`, `:` and
/// `\x2d`.
fn is_safe_file_name(part: &str) -> bool {
    let is_known = |c: char| c.is_ascii_alphanumeric() || "._-@:\\".contains(c);
    part.chars().all(is_known) && !part.starts_with('.')
}

impl fmt::Display for AgentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = &self.kind;
        match &self.class {
            AgentClass::Ocf { provider } => write!(f, "ocf:{provider}:{kind}"),
            AgentClass::Lsb => write!(f, "lsb:{kind}"),
            AgentClass::Systemd => write!(f, "systemd:{kind}"),
            AgentClass::Service => write!(f, "service:{kind}"),
            AgentClass::Nagios => write!(f, "nagios:{kind}"),
            AgentClass::Stonith => write!(f, "stonith:{kind}"),
            AgentClass::Native(_) => f.write_str(kind),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_and_written() {
        let names = ["ocf:heartbeat:IPaddr2", "lsb:nginx", "systemd:getty@tty1.service", "service:x", "vip", "mount"];
        for text in
            names.into_iter().chain(["nagios:check_tcp", "stonith:fence_ipmilan", "systemd:dev-disk\\x2d1.mount"])
        {
            assert_eq!(text.parse::<AgentName>().map(|name| name.to_string()), Ok(text.into()));
        }
        assert_eq!("shimai:vip".parse::<AgentName>(), "vip".parse());
    }

    #[test]
    fn invalid_agent_name_is_refused_with_the_expected_form() {
        let cases = [
            ("IPaddr2", "no built-in agent"),
            ("ocf:IPaddr2", "ocf:PROVIDER:TYPE"),
            ("ocf:heartbeat:", "ocf:PROVIDER:TYPE"),
            ("ocf:a:b:c", "ocf:PROVIDER:TYPE"),
            ("ocf:..:sh", "only letters"),
            ("lsb:../../bin/sh", "only letters"),
            ("lsb:", "lsb:SCRIPT"),
            ("upstart:x", "unknown agent class"),
            ("", "has no agent"),
        ];
        for (text, expected) in cases {
            let error = text.parse::<AgentName>().unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
