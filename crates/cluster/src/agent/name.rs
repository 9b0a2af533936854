//! Names of agents: `class:provider:type`, `class:type`, or the bare name of a kind that is built in.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// An agent's name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// The agent's class, which determines how it is called.
    pub class: Class,
    /// The agent's type within its class: the script, unit, plugin or built-in name.
    pub kind: String,
}

/// The class of an agent, which determines its calling convention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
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
const OWN_CLASS: &str = "shimai";

impl Native {
    /// The built-in agent's name in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        NATIVE.iter().find(|(kind, _)| *kind == self).map(|(_, name)| *name).expect("every kind has a row")
    }

    /// All built-in agents.
    pub fn all() -> impl Iterator<Item = Self> {
        NATIVE.iter().map(|(kind, _)| *kind)
    }
}

/// Why an agent name is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum NameError {
    /// The name is empty.
    #[error("the resource has no agent")]
    Missing,
    /// There is no built-in agent of this name.
    #[error("there is no built-in agent {0:?}; use one of {known}, or ocf:PROVIDER:TYPE, systemd:UNIT or lsb:SCRIPT", known = native_names())]
    Native(String),
    /// No such class.
    #[error("unknown agent class {0:?}; the classes are ocf, systemd, service, lsb, nagios, stonith and shimai")]
    Class(String),
    /// The name has too few or too many parts for its class.
    #[error("{found:?}: agents of this class are named {form}")]
    Form {
        /// The name as written.
        found: String,
        /// The expected form.
        form: &'static str,
    },
    /// The name has characters that could lead out of the agent directory.
    #[error("invalid agent name {0:?}: only letters, digits and . _ - @ : \\ are allowed")]
    Characters(String),
}

fn native_names() -> String {
    NATIVE.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(", ")
}

impl FromStr for Name {
    type Err = NameError;

    fn from_str(text: &str) -> Result<Self, NameError> {
        let form = |form| NameError::Form { found: text.into(), form };
        let Some((class, rest)) = text.split_once(':') else { return native(text) };
        let plain = |class, form_of_class| match plain(rest) {
            _ if rest.is_empty() => Err(form(form_of_class)),
            true => Ok(Self { class, kind: rest.into() }),
            false => Err(NameError::Characters(text.into())),
        };
        match class {
            "ocf" => match rest.split_once(':') {
                Some((provider, kind)) if !provider.is_empty() && !kind.is_empty() && !kind.contains(':') => {
                    if !self::plain(provider) || !self::plain(kind) {
                        return Err(NameError::Characters(text.into()));
                    }
                    Ok(Self { class: Class::Ocf { provider: provider.into() }, kind: kind.into() })
                }
                _ => Err(form("ocf:PROVIDER:TYPE")),
            },
            "lsb" => plain(Class::Lsb, "lsb:SCRIPT"),
            "systemd" => plain(Class::Systemd, "systemd:UNIT"),
            "service" => plain(Class::Service, "service:NAME"),
            "nagios" => plain(Class::Nagios, "nagios:PLUGIN"),
            "stonith" => plain(Class::Stonith, "stonith:AGENT"),
            OWN_CLASS => native(rest),
            _ => Err(NameError::Class(class.into())),
        }
    }
}

fn native(text: &str) -> Result<Name, NameError> {
    if text.is_empty() {
        return Err(NameError::Missing);
    }
    let (kind, name) = NATIVE.iter().find(|(_, name)| *name == text).ok_or_else(|| NameError::Native(text.into()))?;
    Ok(Name { class: Class::Native(*kind), kind: (*name).into() })
}

/// Whether a part of a name is safe as a file name in the agent directory. systemd units may contain `@`, `:` and
/// `\x2d`.
fn plain(part: &str) -> bool {
    let is_known = |c: char| c.is_ascii_alphanumeric() || "._-@:\\".contains(c);
    part.chars().all(is_known) && !part.starts_with('.')
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = &self.kind;
        match &self.class {
            Class::Ocf { provider } => write!(f, "ocf:{provider}:{kind}"),
            Class::Lsb => write!(f, "lsb:{kind}"),
            Class::Systemd => write!(f, "systemd:{kind}"),
            Class::Service => write!(f, "service:{kind}"),
            Class::Nagios => write!(f, "nagios:{kind}"),
            Class::Stonith => write!(f, "stonith:{kind}"),
            Class::Native(_) => f.write_str(kind),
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
            assert_eq!(text.parse::<Name>().map(|name| name.to_string()), Ok(text.into()));
        }
        assert_eq!("shimai:vip".parse::<Name>(), "vip".parse());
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
        for (text, words) in cases {
            let error = text.parse::<Name>().unwrap_err().to_string();
            assert!(error.contains(words), "{text}: {error}");
        }
    }
}
