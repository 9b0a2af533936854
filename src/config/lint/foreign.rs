//! Finds hazards in scripts, runbooks and other tools' files: risky steps that guides for Pacemaker, Corosync and
//! keepalived recommend.
//!
//! The text is matched by lines and words, not parsed, so no input is refused. No finding includes a secret.
//!
//! The cluster's own configuration is checked in `cluster::commands::hazard`.

use core::net::IpAddr;

use super::Lint;

/// The number of password characters that VRRP sends.
const VRRP_PASSWORD_MAX: usize = 8;

/// Commands before which a leading `#` is root's prompt, not a comment.
const TOOLS: [&str; 5] = ["pcs ", "crm ", "drbdadm ", "cat ", "echo "];

/// A line without its comment.
struct Line<'a> {
    number: u32,
    words: Vec<&'a str>,
}

impl Line<'_> {
    /// True if the line contains `words` consecutively.
    fn has(&self, words: &[&str]) -> bool {
        self.words.windows(words.len()).any(|window| window == words)
    }

    fn after(&self, word: &str) -> Option<&str> {
        self.words.iter().skip_while(|other| **other != word).nth(1).copied()
    }
}

/// The input that a rule inspects.
struct Text<'a> {
    lines: Vec<Line<'a>>,
    /// The resources' hosts, each with a replication address.
    hosts: &'a [(String, IpAddr)],
}

impl Text<'_> {
    fn has(&self, words: &[&str]) -> bool {
        self.lines.iter().any(|line| line.has(words))
    }
}

struct ScriptRule {
    code: &'static str,
    is_violated: fn(&Text<'_>, usize) -> bool,
    message: &'static str,
}

const RULES: &[ScriptRule] = &[
    ScriptRule {
        code: "UNSAFE-2NODE",
        is_violated: |text, at| {
            text.lines[at].has(&["no-quorum-policy=ignore"]) && text.has(&["stonith-enabled=false"])
        },
        message: "with stonith-enabled=false every node starts every service if the link fails; add an arbiter or fencing",
    },
    ScriptRule {
        code: "BLIND-INVALIDATE",
        is_violated: |text, at| text.lines[at].has(&["invalidate-remote"]),
        message: INVALIDATE_WARNING,
    },
    ScriptRule {
        code: "VRRP-PASSWORD",
        is_violated: |text, at| text.lines[at].after("auth_pass").is_some_and(|word| word.len() > VRRP_PASSWORD_MAX),
        message: "keepalived uses only 8 characters of auth_pass and sends them in clear text; a `vip` needs no password",
    },
    ScriptRule {
        code: "VRRP-ONE-SIDED",
        is_violated: is_silent_backup,
        message: "this backup node has no notify_master, so it takes the address but starts no service; give both nodes \
             the same scripts",
    },
    ScriptRule {
        code: "SECRET",
        is_violated: |text, at| has_password(&text.lines[at]),
        message: "a password on a command line is visible in the shell history and the process list; read it from a file",
    },
    ScriptRule {
        code: "HOST-ADDRESS",
        is_violated: is_other_address,
        message: "this host name has a different address in the resources; correct the wrong one",
    },
    ScriptRule {
        code: "NO-AUTH",
        is_violated: |text, at| [["secauth:", "off"], ["crypto_hash:", "none"]].iter().any(|it| text.lines[at].has(it)),
        message: "any host that reaches Corosync's port can join the cluster; set secauth: on",
    },
    ScriptRule {
        code: "NOT-AT-BOOT",
        is_violated: |text, at| {
            text.lines[at].has(&["pcs", "cluster", "start"])
                && !text.has(&["cluster", "enable"])
                && !text.has(&["--enable"])
        },
        message: "the cluster is started but not enabled, so it stays down after a reboot; add `pcs cluster enable --all`",
    },
    ScriptRule {
        code: "PROC-DRBD",
        is_violated: |text, at| text.lines[at].words.iter().any(|word| word.contains("/proc/drbd")),
        message: "DRBD 9 has no states in /proc/drbd, and shimai has no such file; `shimai proc` prints them in the 8.4 \
             format",
    },
    ScriptRule {
        code: "VIP-OF-REPLICAS",
        is_violated: |text, at| text.lines[at].words.iter().any(|word| word.starts_with("master_ip=")),
        message: "the standbys connect to this address, which starts only after a promotion; order it after promote \
             with symmetrical=false",
    },
    ScriptRule {
        code: "WRONG-RULE",
        is_violated: |text, at| has_wrong_rule(&text.lines[at]),
        message: "a majority is more than half of the votes; disable is always allowed, and is the only operation \
             allowed on a failed service",
    },
    ScriptRule {
        code: "OLD-WORDS",
        is_violated: |text, at| has_old_role_names(&text.lines[at]),
        message: "these terms are deprecated; newer versions of pcs use promotable, Promoted and Unpromoted",
    },
];

/// The `invalidate-remote` warning, which is also used for handlers that run it.
pub(super) const INVALIDATE_WARNING: &str =
    "invalidate-remote discards the peer's data even if it is newer; run `shimai why` for a safe command";

fn is_silent_backup(text: &Text<'_>, at: usize) -> bool {
    if !text.lines[at].has(&["state", "BACKUP"]) {
        return false;
    }
    let is_within = |line: &&Line<'_>| !line.has(&["vrrp_instance"]);
    let (before, after) = text.lines.split_at(at);
    let mut instance = before.iter().rev().take_while(is_within).chain(after.iter().take_while(is_within));
    !instance.any(|line| line.has(&["notify_master"]) || line.has(&["notify"]))
}

fn has_password(line: &Line<'_>) -> bool {
    let is_written = |word: &&str| {
        let value = ["passwd=", "password="].iter().find_map(|name| word.strip_prefix(name));
        value.is_some_and(|value| !value.is_empty() && !value.starts_with('@'))
    };
    let is_echoed = line.has(&["echo"]) && line.has(&["passwd", "--stdin"]);
    is_echoed || (line.has(&["auth"]) && line.after("-p").is_some()) || line.words.iter().any(is_written)
}

/// True if an `/etc/hosts` line gives a host another address than its resources do. Ignores loopback addresses, which
/// Debian assigns to the machine's own name.
fn is_other_address(text: &Text<'_>, at: usize) -> bool {
    let Some((first, names)) = text.lines[at].words.split_first() else { return false };
    let Some(address) = first.parse::<IpAddr>().ok().filter(|address| !address.is_loopback()) else { return false };
    names.iter().any(|name| {
        let known = || text.hosts.iter().filter(|(host, known)| host == name && known.is_ipv4() == address.is_ipv4());
        known().next().is_some() && known().all(|(_, known)| *known != address)
    })
}

/// True if the line repeats an incorrect rule from a translated manual, which runbooks have copied.
fn has_wrong_rule(line: &Line<'_>) -> bool {
    let contains = |part: &str| line.words.iter().any(|word| word.contains(part));
    contains("半数以上") && contains("定足数")
        || contains("失敗状態にある場合にのみ許可")
        || line.has(&["at", "least", "half"]) && contains("quorum")
}

fn has_old_role_names(line: &Line<'_>) -> bool {
    let is_old_role = |word: &&str| word.ends_with("role=Master") || word.ends_with("role=Slave");
    line.has(&["pcs", "resource", "master"]) || line.words.iter().any(is_old_role)
}

/// Returns the findings for `text`. `hosts` lists the resources' hosts with their addresses.
#[must_use]
pub fn lint_foreign(file: &str, text: &str, hosts: &[(String, IpAddr)]) -> Vec<Lint> {
    let lines = (1..).zip(text.lines()).map(|(number, line)| {
        let command =
            line.trim_start().strip_prefix("# ").filter(|rest| TOOLS.iter().any(|tool| rest.starts_with(tool)));
        let words = command.unwrap_or(line).split_whitespace().take_while(|word| !word.starts_with('#'));
        Line { number, words: words.map(|word| word.trim_matches(['"', '\'', '`', ';'])).collect() }
    });
    let text = Text { lines: lines.collect(), hosts };
    let mut found = Vec::new();
    for (at, line) in text.lines.iter().enumerate() {
        for ScriptRule { code, message, .. } in RULES.iter().filter(|rule| (rule.is_violated)(&text, at)) {
            found.push(Lint {
                file: file.into(),
                line: line.number,
                column: 1,
                sentence: format!("{code}: {message}"),
            });
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hazard_is_reported_and_its_fix_is_not() {
        let hosts = [("ha01".to_owned(), IpAddr::from([10, 10, 10, 1]))];
        let backup = "vrrp_instance A {\nnotify_master /up\n}\nvrrp_instance B {\nstate BACKUP\n";
        for (code, line, dangerous, fixed) in [
            (
                "UNSAFE-2NODE",
                2,
                "pcs property set stonith-enabled=false\npcs property set no-quorum-policy=ignore",
                "# stonith-enabled=false\npcs property set no-quorum-policy=ignore",
            ),
            ("BLIND-INVALIDATE", 1, "$ sudo drbdadm invalidate-remote data", "shimai why data"),
            ("VRRP-PASSWORD", 1, "  auth_pass mypassword", "auth_pass 12345678"),
            ("VRRP-ONE-SIDED", 5, backup, &format!("{backup}notify_master /up\n}}")),
            ("SECRET", 1, "[root@ha01 ~]# echo mypassword | passwd --stdin hacluster", "passwd hacluster"),
            ("SECRET", 1, "pcs cluster auth a b -u hacluster -p mypassword", "pcs host auth a b -u hacluster"),
            ("SECRET", 2, "pcs stonith create x fence_x \\\n passwd=mypassword", "passwd=@/etc/bmc"),
            ("HOST-ADDRESS", 1, "10.10.0.1 ha01", "10.10.10.1 ha01\n127.0.1.1 ha01\nfd00::1 ha01\n10.0.0.9 other"),
            ("NO-AUTH", 2, "totem {\n  secauth: off\n}", "secauth: on"),
            ("NOT-AT-BOOT", 1, "# pcs cluster start --all", "pcs cluster start --all\npcs cluster enable --all"),
            ("PROC-DRBD", 1, "grep -q UpToDate </proc/drbd", "shimai proc | grep -q UpToDate"),
            ("WRONG-RULE", 1, "quorum is at least half of the nodes", "quorum is more than half of the nodes"),
            ("VIP-OF-REPLICAS", 1, "master_ip=10.0.0.9", "ip=10.0.0.9"),
            ("OLD-WORDS", 1, "INFINITY with-rsc-role=Master", "INFINITY with-rsc-role=Promoted"),
        ] {
            let found = lint_foreign("f", dangerous, &hosts);
            let [remark] = &found[..] else { panic!("{dangerous}: {found:?}") };
            let message = remark.to_string();
            assert!(
                message.starts_with(&format!("f:{line}:1: {code}: ")) && !message.contains("mypassword"),
                "{message}"
            );
            assert_eq!(lint_foreign("f", fixed, &hosts), [], "{fixed}");
        }
    }
}
