//! Finds options that are valid individually but conflict with each other.
//!
//! Each rule sees one scope (a resource, a connection or a volume) with its inherited options and defaults. A finding
//! points at the effective line of the rule's first option that is set explicitly. Defaults alone never break a rule.
//!
//! Errors that prevent loading are found in `check`.

use std::fmt::Write as _;

use super::Lints;
use crate::merged_options::MergedOptions;
use crate::options::Section;
use crate::syntax::{Document, OptionLine, Options, ResourceConfig, Sections};
use crate::value::{Fencing, Quorum};

/// The effective options of one scope, which the rules inspect.
struct Scope<'a> {
    options: MergedOptions<'a>,
    net: MergedOptions<'a>,
    disk: MergedOptions<'a>,
    startup: MergedOptions<'a>,
    handlers: MergedOptions<'a>,
    /// The number of hosts in the resource, or `None` if the scope has no resource.
    hosts: Option<usize>,
}

/// A lint rule: the options that it concerns, most relevant first, and a check that returns a message on violation.
struct RelationRule {
    options: &'static [(Section, &'static str)],
    check: fn(&Scope) -> Option<String>,
}

use Section::{Disk, Handlers, Net, Options as Resource, Startup};

const RULES: &[RelationRule] = &[
    RelationRule {
        options: &[(Net, "timeout"), (Net, "connect-int")],
        check: |scope| check_shorter(&scope.net, "timeout", "connect-int"),
    },
    RelationRule {
        options: &[(Net, "timeout"), (Net, "ping-int")],
        check: |scope| check_shorter(&scope.net, "timeout", "ping-int"),
    },
    RelationRule {
        options: &[(Net, "ping-timeout"), (Net, "ping-int")],
        check: |scope| check_shorter(&scope.net, "ping-timeout", "ping-int"),
    },
    RelationRule {
        options: &[(Net, "allow-two-primaries"), (Net, "protocol")],
        check: |scope| {
            let protocol = scope.net.text("protocol")?;
            let is_wrong = scope.net.is_enabled("allow-two-primaries") && protocol != "C";
            is_wrong.then(|| format!("allow-two-primaries needs protocol C, and this is protocol {protocol}"))
        },
    },
    RelationRule {
        options: &[(Net, "on-congestion"), (Net, "protocol")],
        check: |scope| {
            let protocol = scope.net.text("protocol")?;
            let policy = scope.net.text("on-congestion").filter(|policy| *policy != "block")?;
            let is_wrong = protocol != "A";
            is_wrong.then(|| format!("on-congestion {policy} needs protocol A, and this is protocol {protocol}"))
        },
    },
    RelationRule {
        options: &[(Net, "fencing"), (Disk, "fencing"), (Net, "protocol")],
        check: |scope| {
            let is_wrong = fencing(scope) == Some("resource-and-stonith") && scope.net.text("protocol") == Some("A");
            is_wrong.then(|| "fencing resource-and-stonith needs protocol B or C, and this is protocol A".to_owned())
        },
    },
    RelationRule {
        options: &[(Net, "fencing"), (Disk, "fencing")],
        check: |scope| {
            let policy = fencing(scope).filter(|policy| *policy != "dont-care")?;
            let is_wrong = scope.handlers.explicit("fence-peer").is_none();
            is_wrong.then(|| format!("fencing {policy} needs a fence-peer handler, and none is configured"))
        },
    },
    RelationRule {
        options: &[(Handlers, "fence-peer")],
        check: |scope| {
            let is_wrong = fencing(scope).is_none_or(|policy| policy == "dont-care");
            is_wrong.then(|| "the fence-peer handler is never called while fencing is dont-care".to_owned())
        },
    },
    RelationRule {
        options: &[(Net, "cram-hmac-alg"), (Net, "shared-secret")],
        check: |scope| match (scope.net.explicit("cram-hmac-alg"), scope.net.explicit("shared-secret")) {
            (Some(_), None) => Some("cram-hmac-alg without shared-secret: the peers need both".to_owned()),
            (None, Some(_)) => Some("shared-secret without cram-hmac-alg: the peer is not authenticated".to_owned()),
            _ => None,
        },
    },
    RelationRule {
        options: &[(Net, "csums-after-crash-only")],
        check: |scope| {
            let is_wrong = scope.net.is_enabled("csums-after-crash-only") && scope.net.explicit("csums-alg").is_none();
            is_wrong.then(|| "csums-after-crash-only has no effect without csums-alg".to_owned())
        },
    },
    RelationRule {
        options: &[(Disk, "c-min-rate"), (Disk, "c-max-rate")],
        check: |scope| check_rate(scope, "c-min-rate"),
    },
    RelationRule {
        options: &[(Disk, "resync-rate"), (Disk, "c-max-rate")],
        check: |scope| check_rate(scope, "resync-rate"),
    },
    RelationRule {
        options: &[(Disk, "c-fill-target"), (Disk, "c-plan-ahead")],
        check: |scope| check_controller_option(scope, "c-fill-target"),
    },
    RelationRule {
        options: &[(Disk, "c-max-rate"), (Disk, "c-plan-ahead")],
        check: |scope| check_controller_option(scope, "c-max-rate"),
    },
    RelationRule {
        options: &[(Disk, "c-delay-target")],
        check: |scope| {
            let is_unused = scope.disk.number("c-fill-target") != 0;
            check_controller_option(scope, "c-delay-target")
                .or_else(|| is_unused.then(|| "c-delay-target applies only while c-fill-target is 0".to_owned()))
        },
    },
    RelationRule {
        options: &[(Disk, "discard-granularity"), (Disk, "block-size")],
        check: |scope| {
            let granularity = scope.disk.number("discard-granularity");
            let block = scope.disk.number("block-size");
            let is_wrong = block > 0 && !granularity.is_multiple_of(block);
            is_wrong.then(|| format!("discard-granularity {granularity} is not a multiple of block-size {block}"))
        },
    },
    RelationRule {
        options: &[(Startup, "degr-wfc-timeout"), (Startup, "wfc-timeout")],
        check: |scope| check_startup_timeout(scope, "degr-wfc-timeout", "wfc-timeout"),
    },
    RelationRule {
        options: &[(Startup, "outdated-wfc-timeout"), (Startup, "degr-wfc-timeout"), (Startup, "wfc-timeout")],
        check: |scope| {
            check_startup_timeout(scope, "outdated-wfc-timeout", "degr-wfc-timeout")
                .or_else(|| check_startup_timeout(scope, "outdated-wfc-timeout", "wfc-timeout"))
        },
    },
    RelationRule {
        options: &[(Startup, "become-primary-on"), (Net, "allow-two-primaries")],
        check: |scope| {
            let is_wrong = scope.startup.explicit("become-primary-on") == Some("both")
                && !scope.net.is_enabled("allow-two-primaries");
            is_wrong.then(|| "become-primary-on both needs allow-two-primaries".to_owned())
        },
    },
    RelationRule { options: &[(Net, "after-sb-0pri")], check: |scope| check_discard_policy(scope, "after-sb-0pri") },
    RelationRule { options: &[(Net, "after-sb-1pri")], check: |scope| check_discard_policy(scope, "after-sb-1pri") },
    RelationRule { options: &[(Resource, "quorum")], check: |scope| check_quorum_count(scope, "quorum") },
    RelationRule {
        options: &[(Resource, "quorum-minimum-redundancy")],
        check: |scope| check_quorum_count(scope, "quorum-minimum-redundancy").or_else(|| check_redundancy(scope)),
    },
    RelationRule {
        options: &[(Resource, "on-suspended-primary-outdated"), (Resource, "on-no-quorum")],
        check: |scope| {
            let is_wrong = scope.options.text("on-suspended-primary-outdated") == Some("force-secondary")
                && scope.options.text("on-no-quorum") == Some("io-error");
            is_wrong.then(|| {
                "on-suspended-primary-outdated force-secondary needs on-no-quorum suspend-io: nothing is suspended"
                    .into()
            })
        },
    },
];

/// Reports a split-brain policy that discards acknowledged writes automatically while no fencing prevents split brains.
/// Policies that defer to `after-sb-0pri` are covered by the check of that option.
fn check_discard_policy(scope: &Scope, name: &str) -> Option<String> {
    let loses = |policy: &&str| policy.starts_with("discard-") && *policy != "discard-zero-changes";
    let policy = scope.net.text(name).filter(loses)?;
    let fix = "configure fencing, use the cluster manager, or set it to disconnect";
    fencing(scope).is_none_or(|fencing| fencing == "dont-care").then(|| {
        format!("SB-DISCARD: {name} {policy} without fencing discards one node's writes without confirmation; {fix}")
    })
}

/// Reports a time option `name` that is not shorter than `other`.
fn check_shorter(net: &MergedOptions, name: &str, other: &str) -> Option<String> {
    let own = net.duration(name);
    let limit = net.duration(other);
    (own >= limit)
        .then(|| format!("{name} ({} s) must be lower than {other} ({} s)", own.as_secs_f64(), limit.as_secs_f64()))
}

/// Reports a resync rate above `c-max-rate`. A fixed rate has no such limit.
fn check_rate(scope: &Scope, name: &str) -> Option<String> {
    let own = scope.disk.number(name);
    let ceiling = scope.disk.number("c-max-rate");
    let is_wrong = scope.disk.number("c-plan-ahead") != 0 && ceiling != 0 && own > ceiling;
    is_wrong.then(|| format!("{name} ({own} KiB/s) is above c-max-rate ({ceiling} KiB/s)"))
}

/// Reports a resync controller option that is set while the controller is off.
fn check_controller_option(scope: &Scope, name: &str) -> Option<String> {
    let is_fixed = scope.disk.explicit(name).is_some() && scope.disk.number("c-plan-ahead") == 0;
    is_fixed.then(|| format!("{name} applies only with c-plan-ahead; while that is 0, resync-rate sets the rate"))
}

/// Reports a startup timeout that is longer than `limit`, which DRBD's tools would shorten. 0 means no limit.
fn check_startup_timeout(scope: &Scope, name: &str, limit: &str) -> Option<String> {
    let of = |name| Some(scope.startup.duration(name).as_secs()).filter(|seconds| *seconds > 0);
    let written = scope.startup.explicit(name)?;
    let limit_seconds = of(limit)?;
    let is_wrong = of(name).is_none_or(|own| own > limit_seconds);
    is_wrong.then(|| {
        let endless = if written == "0" { " (forever)" } else { "" };
        format!("{name} {written}{endless} is longer than {limit} {limit_seconds}, and is limited to wfc-timeout")
    })
}

/// Reports a quorum count that exceeds the number of hosts.
fn check_quorum_count(scope: &Scope, name: &str) -> Option<String> {
    let hosts = scope.hosts?;
    match scope.options.quorum(name) {
        Quorum::Count(count) if usize::from(count) > hosts => {
            Some(format!("{name} {count} can never be reached: there are {hosts} hosts"))
        }
        _ => None,
    }
}

fn check_redundancy(scope: &Scope) -> Option<String> {
    let name = "quorum-minimum-redundancy";
    if scope.options.quorum("quorum") == Quorum::Off && scope.options.quorum(name) != Quorum::Off {
        return Some(format!("{name} has no effect without quorum"));
    }
    let is_unreliable = matches!(scope.options.quorum(name), Quorum::Majority | Quorum::All);
    is_unreliable.then(|| format!("{name} is unreliable while a peer has never been seen; write a number"))
}

/// Returns the strictest `fencing` policy from `net` (DRBD 9) and `disk` (DRBD 8.4).
fn fencing<'a>(scope: &Scope<'a>) -> Option<&'a str> {
    let written = [scope.net.explicit("fencing"), scope.disk.explicit("fencing")];
    written.into_iter().flatten().max_by_key(|word| Fencing::from_word(word))
}

impl<'a> Scope<'a> {
    fn new(layers: &[&'a Sections], net: &[&'a Options], disk: &[&'a Options], hosts: Option<usize>) -> Self {
        let settings = |section, of: fn(&Sections) -> &Options, more: &[&'a Options]| {
            let all: Vec<&Options> = layers.iter().map(|place| of(place)).chain(more.iter().copied()).collect();
            MergedOptions::new(section, &all)
        };
        Self {
            options: settings(Resource, |place| &place.options, &[]),
            net: settings(Net, |place| &place.net, net),
            disk: settings(Disk, |place| &place.disk, disk),
            startup: settings(Startup, |place| &place.startup, &[]),
            handlers: settings(Handlers, |place| &place.handlers, &[]),
            hosts,
        }
    }

    fn line(&self, section: Section, name: &str) -> Option<&'a OptionLine> {
        let settings = match section {
            Section::Options => &self.options,
            Section::Net => &self.net,
            Section::Disk => &self.disk,
            Section::Startup => &self.startup,
            Section::Handlers => &self.handlers,
            Section::Global | Section::Proxy => return None,
        };
        settings.line(name)
    }

    fn apply_rules(&self, lints: &mut Lints) {
        for rule in RULES {
            let mut written = rule.options.iter().filter_map(|(section, name)| self.line(*section, name));
            let Some(first) = written.next() else { continue };
            if let Some(mut message) = (rule.check)(self) {
                for other in written.filter(|other| other.place != first.place) {
                    write!(message, "; {} is written at {}", other.spec.name, other.place)
                        .expect("writing to a String cannot fail");
                }
                lints.report_once(&first.place, message);
            }
        }
    }
}

/// Checks every scope of a document, or of the resource `only`.
pub(super) fn document(document: &Document, only: Option<&str>, lints: &mut Lints) {
    if document.resources.is_empty()
        && let Some(common) = &document.common
    {
        Scope::new(&[common], &[], &[], None).apply_rules(lints);
    }
    for resource in document.resources.iter().filter(|resource| only.is_none_or(|name| resource.name == name)) {
        scopes(document, resource, lints);
        names(document, resource, lints);
    }
}

/// Reports options that name an undefined resource or host. DRBD's tools also only warn about these.
fn names(document: &Document, resource: &ResourceConfig, lints: &mut Lints) {
    let is_resource = |name: &str| document.resources.iter().any(|other| other.name == name);
    let volumes = resource.volumes.iter().chain(resource.hosts.iter().flat_map(|host| &host.volumes));
    let disks = volumes.map(|volume| &volume.disk_options).chain([&resource.sections.disk]);
    for line in disks.filter_map(|options| options.line("resync-after")) {
        let name = line.value.split('/').next().unwrap_or_default();
        let is_minor = name == "-1" || name.bytes().all(|byte| byte.is_ascii_digit());
        if !is_minor && !is_resource(name) {
            lints.report(&line.place, format!("resync-after names {name:?}, which is not a resource"));
        }
    }
    if let Some(line) = resource.sections.startup.line("become-primary-on").filter(|line| line.value != "both") {
        let is_host = |name: &str| resource.hosts.iter().any(|host| host.is_named(name));
        for name in line.value.split(' ').filter(|name| !is_host(name)) {
            lints.report(&line.place, format!("become-primary-on names {name:?}, which is not a host of the resource"));
        }
    }
}

fn scopes(document: &Document, resource: &ResourceConfig, lints: &mut Lints) {
    let inherited = match &resource.template {
        Some((_, template)) => Some(&**template),
        None => document.common.as_ref(),
    };
    let layers: Vec<&Sections> = inherited.into_iter().chain([&resource.sections]).collect();
    let hosts = Some(resource.hosts.len());
    let mut check_scope =
        |net: &[&Options], disk: &[&Options]| Scope::new(&layers, net, disk, hosts).apply_rules(lints);
    let links: Vec<(&Options, &Options)> = resource
        .connections
        .iter()
        .map(|connection| (&connection.net, &connection.disk))
        .chain(resource.meshes.iter().map(|mesh| (&mesh.net, &mesh.disk)))
        .collect();
    for (net, disk) in &links {
        check_scope(&[net], &[disk]);
    }
    let volumes = resource.volumes.iter().chain(resource.hosts.iter().flat_map(|host| &host.volumes));
    for volume in volumes.filter(|volume| !volume.disk_options.0.is_empty()) {
        check_scope(&[], &[&volume.disk_options]);
    }
    // Without explicit connections, check the resource's own options.
    if links.is_empty() {
        check_scope(&[], &[]);
    }
}
