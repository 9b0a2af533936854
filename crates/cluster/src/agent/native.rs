//! What the built-in kinds can be told: the same description as other agents give of themselves.

use super::metadata::{Kind, Metadata, Parameter};
use super::name::Native;

/// A parameter: its kind of agent, its name, whether it must be told, what it can be, what is taken otherwise, what it means.
type Row = (Native, &'static str, bool, Kind, Option<&'static str>, &'static str);

const ROWS: &[Row] = &[
    (Native::Disk, "volume", true, Kind::Text, None, "a replicated volume: RESOURCE or RESOURCE/NUMBER"),
    (Native::Disk, "device", false, Kind::Text, Some("/dev/shimai/VOLUME"), "the name under which it is found"),
    (Native::Mount, "device", false, Kind::Text, None, "what is mounted: a device, UUID=..., LABEL=... or HOST:/PATH"),
    (Native::Mount, "volume", false, Kind::Text, None, "a replicated volume instead: RESOURCE or RESOURCE/NUMBER"),
    (Native::Mount, "directory", true, Kind::Text, None, "where"),
    (Native::Mount, "fstype", false, Kind::Text, None, "the file system, if it is not to be found out"),
    (Native::Mount, "options", false, Kind::Text, None, "options of mount"),
    (Native::Mount, "mkfs", false, Kind::Boolean, Some("false"), "whether a blank device gets a file system first"),
    (Native::Mount, "owner", false, Kind::Text, Some("root"), "whom a file system that was made so belongs to"),
    (Native::Exec, "start", false, Kind::Text, None, "a line for the shell that starts the service"),
    (Native::Exec, "stop", false, Kind::Text, None, "a line that stops it"),
    (Native::Exec, "monitor", true, Kind::Text, None, "a line that ends with 0 if it runs, with 7 if it does not"),
    (Native::Http, "url", true, Kind::Text, None, "http://HOST[:PORT][/PATH]"),
    (Native::Http, "status", false, Kind::Text, Some("200-399"), "a status, or a range of them"),
    (Native::Http, "contains", false, Kind::Text, None, "what stands on the page"),
    (Native::Tcp, "port", true, Kind::Integer, None, "the port"),
    (Native::Tcp, "host", false, Kind::Text, Some("127.0.0.1"), "the host"),
    (Native::Tcp, "send", false, Kind::Text, None, "a line that is sent first"),
    (Native::Tcp, "expect", false, Kind::Text, None, "what the server says"),
    (Native::Sql, "query", false, Kind::Text, Some("SELECT 1"), "what PostgreSQL is asked"),
    (Native::Sql, "expect", false, Kind::Text, None, "the answer"),
    (Native::Sql, "host", false, Kind::Text, None, "the host, or the folder of the socket"),
    (Native::Sql, "port", false, Kind::Integer, None, "the port"),
    (Native::Sql, "user", false, Kind::Text, None, "the user in the database"),
    (Native::Sql, "database", false, Kind::Text, None, "the database"),
    (Native::Sql, "password", false, Kind::Text, None, "the password"),
    (Native::Sql, "os_user", false, Kind::Text, None, "the user of the system that asks, such as postgres"),
];

/// What a kind can be told; `None` where its own part of the program judges that.
#[must_use]
pub fn describe(kind: Native) -> Option<Metadata> {
    let summary = match kind {
        Native::Disk => "a replicated volume as a disk of the node that serves it",
        Native::Mount => "a file system on a device",
        Native::Exec => "anything that commands start and stop",
        Native::Http => "a web server that answers",
        Native::Tcp => "a port that takes connections",
        Native::Sql => "a PostgreSQL server that answers",
        Native::Volume | Native::Vip => return None,
    };
    let rows = ROWS.iter().filter(|(owner, ..)| *owner == kind);
    let parameters = rows.map(|(_, name, is_required, kind, default, summary)| Parameter {
        name: (*name).into(),
        summary: (*summary).into(),
        kind: kind.clone(),
        default: default.map(str::to_owned),
        is_required: *is_required,
        ..Parameter::default()
    });
    let (name, parameters) = (kind.name().into(), parameters.collect());
    Some(Metadata { name, summary: summary.into(), parameters, ..Metadata::default() })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn built_in_kinds_are_judged_like_others() {
        let judged = |kind, pairs: &[(&str, &str)]| {
            let parameters: BTreeMap<String, String> =
                pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
            describe(kind).unwrap().judge(&parameters).iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(judged(Native::Tcp, &[("port", "80")]), [""; 0]);
        assert_eq!(judged(Native::Tcp, &[("port", "http")]), ["port=\"http\": a whole number is expected"]);
        assert_eq!(
            judged(Native::Mount, &[("device", "/dev/sda1")]),
            ["mount needs the parameter \"directory\" (where)"]
        );
        assert_eq!(judged(Native::Sql, &[]), [""; 0]);
        assert!(Native::all().filter(|kind| describe(*kind).is_none()).eq([Native::Volume, Native::Vip]));
    }
}
