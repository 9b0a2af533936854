//! The metadata of the built-in agents, in the same form as that of OCF agents.

use super::metadata::{AgentMetadata, AgentParameter, ParameterType};
use super::name::Native;

/// One parameter: agent, name, whether it is required, type, default and summary.
type ParameterRow = (Native, &'static str, bool, ParameterType, Option<&'static str>, &'static str);

const FRONT_END: &str = "the kind of block device for the volume: auto, ublk, nbd or fuse";

const PARAMETERS: &[ParameterRow] = &[
    (Native::Disk, "volume", true, ParameterType::Text, None, "a replicated volume: RESOURCE or RESOURCE/NUMBER"),
    (Native::Disk, "device", false, ParameterType::Text, Some("/dev/shimai/VOLUME"), "the path of the block device"),
    (Native::Disk, "front_end", false, ParameterType::Text, Some("auto"), FRONT_END),
    (
        Native::Mount,
        "device",
        false,
        ParameterType::Text,
        None,
        "the device to mount: a path, UUID=..., LABEL=... or HOST:/PATH",
    ),
    (
        Native::Mount,
        "volume",
        false,
        ParameterType::Text,
        None,
        "a replicated volume to mount instead: RESOURCE or RESOURCE/NUMBER",
    ),
    (Native::Mount, "front_end", false, ParameterType::Text, Some("auto"), FRONT_END),
    (Native::Mount, "directory", true, ParameterType::Text, None, "where"),
    (Native::Mount, "fstype", false, ParameterType::Text, None, "the file system type; detected if omitted"),
    (Native::Mount, "options", false, ParameterType::Text, None, "mount options"),
    (
        Native::Mount,
        "mkfs",
        false,
        ParameterType::Boolean,
        Some("false"),
        "whether to create a file system on a blank device",
    ),
    (
        Native::Mount,
        "owner",
        false,
        ParameterType::Text,
        Some("root"),
        "the owner of a newly created file system's root directory",
    ),
    (Native::Exec, "start", false, ParameterType::Text, None, "a shell command that starts the service"),
    (Native::Exec, "stop", false, ParameterType::Text, None, "a shell command that stops the service"),
    (
        Native::Exec,
        "monitor",
        true,
        ParameterType::Text,
        None,
        "a shell command that exits with 0 if the service is running, and with 7 if not",
    ),
    (Native::Http, "url", true, ParameterType::Text, None, "http://HOST[:PORT][/PATH]"),
    (Native::Http, "status", false, ParameterType::Text, Some("200-399"), "the expected HTTP status, or a range"),
    (Native::Http, "contains", false, ParameterType::Text, None, "text that the response must contain"),
    (Native::Tcp, "port", true, ParameterType::Integer, None, "the port"),
    (Native::Tcp, "host", false, ParameterType::Text, Some("127.0.0.1"), "the host"),
    (Native::Tcp, "send", false, ParameterType::Text, None, "a line to send first"),
    (Native::Tcp, "expect", false, ParameterType::Text, None, "text that the server must send"),
    (Native::Sql, "query", false, ParameterType::Text, Some("SELECT 1"), "the query to run"),
    (Native::Sql, "expect", false, ParameterType::Text, None, "the expected result"),
    (Native::Sql, "host", false, ParameterType::Text, None, "the host, or the directory of the socket"),
    (Native::Sql, "port", false, ParameterType::Integer, None, "the port"),
    (Native::Sql, "user", false, ParameterType::Text, None, "the database user"),
    (Native::Sql, "database", false, ParameterType::Text, None, "the database"),
    (Native::Sql, "password", false, ParameterType::Text, None, "the password"),
    (Native::Sql, "os_user", false, ParameterType::Text, None, "the system user that runs the query, such as postgres"),
];

/// The metadata of a built-in agent. `None` for `volume` and `vip`, whose parameters are validated separately.
#[must_use]
pub fn describe(kind: Native) -> Option<AgentMetadata> {
    let summary = match kind {
        Native::Disk => "a local block device for a replicated volume",
        Native::Mount => "a file system on a device",
        Native::Exec => "a service that shell commands start and stop",
        Native::Http => "a health check of a web server",
        Native::Tcp => "a health check of a TCP port",
        Native::Sql => "a health check of a PostgreSQL server",
        Native::Volume | Native::Vip => return None,
    };
    let rows = PARAMETERS.iter().filter(|(owner, ..)| *owner == kind);
    let parameters = rows.map(|(_, name, is_required, kind, default, summary)| AgentParameter {
        name: (*name).into(),
        summary: (*summary).into(),
        kind: kind.clone(),
        default: default.map(str::to_owned),
        is_required: *is_required,
        ..AgentParameter::default()
    });
    let name = kind.name().into();
    let parameters = parameters.collect();
    Some(AgentMetadata { name, summary: summary.into(), parameters, ..AgentMetadata::default() })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn built_in_agent_parameters_are_validated_against_metadata() {
        let validate = |kind, pairs: &[(&str, &str)]| {
            let parameters: BTreeMap<String, String> =
                pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
            describe(kind).unwrap().judge(&parameters).iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(validate(Native::Tcp, &[("port", "80")]), [""; 0]);
        assert_eq!(validate(Native::Tcp, &[("port", "http")]), ["invalid port=\"http\": expected a whole number"]);
        assert_eq!(
            validate(Native::Mount, &[("device", "/dev/sda1")]),
            ["mount needs the parameter \"directory\" (where)"]
        );
        assert_eq!(validate(Native::Sql, &[]), [""; 0]);
        assert!(Native::all().filter(|kind| describe(*kind).is_none()).eq([Native::Volume, Native::Vip]));
    }
}
