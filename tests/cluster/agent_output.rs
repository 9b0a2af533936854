//! The output of agents and their servers reaches the log, and text from outside stays text wherever it is printed.

use crate::doc_cluster::DocCluster;

const PAGE: &str = "
## Node

```sh
shimai cluster init own --address 10.0.0.1
shimai resource create first exec monitor=true
```
";

/// The machine's run directory is a link into the directory that has the daemon's log.
const LOG: &str = "/run/shimai/../shimaid.log";

const AGENT: &str = r#"mkdir -p /run/agents/test && mount --bind /run/agents /usr/lib/ocf/resource.d
cat >/run/agents/test/Noisy <<'END'
#!/bin/sh
. /usr/lib/ocf/lib/heartbeat/ocf-shellfuncs
case $1 in
    meta-data) echo '<resource-agent name="Noisy"/>' ;;
    start) ocf_log warn 'spool nearly full'; printf 'plain \033[2J\302\233 text\rFORGED\n' >&2
        printf 'error: \033]0;title\007\rFORGED\n' >&2; exit 1 ;;
    monitor) exit 7 ;;
esac
END
chmod +x /run/agents/test/Noisy"#;

#[test]
fn agent_output_is_logged_and_control_characters_are_escaped_everywhere() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    cluster.script(AGENT);
    cluster.script("shimai resource create noisy ocf:test:Noisy --force");
    cluster.wait_for("shimai status | grep 'noisy start on alpha returned'");
    cluster.wait_for(&format!("grep 'WARN spool nearly full.*noisy' {LOG} && grep 'INFO plain .*noisy' {LOG}"));
    cluster.script(r#"shimai node attribute alpha "$(printf 'note=a\033[2J\302\233\nFORGED <&')""#);

    let log = format!("cat {LOG}");
    let views = [
        "shimai status",
        "shimai why noisy",
        "shimai top -1",
        "shimai timeline -1",
        "shimai timeline -1 --json",
        "shimai node attribute",
        "shimai config show",
        "shimai config show --xml",
        "shimai config history",
        "shimai resource debug-start noisy --force",
        &log,
    ];
    for view in views {
        let text = cluster.output_of(view);
        assert!(!text.contains(|it: char| it.is_control() && !matches!(it, '\n' | '\t')), "{view}: {text:?}");
        assert!(!text.lines().any(|line| line.starts_with("FORGED")), "{view}: {text}");
    }
    assert!(cluster.output_of("shimai status").contains(r"error: \u001b]0;title\u0007\rFORGED"));
    assert_eq!(cluster.script("shimai node attribute alpha"), "note=a\\u001b[2J\\u009b\\nFORGED <&\n");
    let xml = cluster.script(r#"shimai config show --xml | xmllint --xpath 'string(//nvpair[@name="note"]/@value)' -"#);
    assert_eq!(xml.trim_end(), "a\u{fffd}[2J\u{9b}\nFORGED <&");
    let shown = cluster.script("shimai config show | tee /run/saved");
    cluster.script("shimai node attribute alpha note=other && shimai config load /run/saved --replace");
    assert_eq!(cluster.script("shimai config show"), shown);
}

#[test]
fn server_started_by_exec_keeps_printing_through_a_crash_of_the_daemon() {
    let cluster = DocCluster::build(PAGE, "Node", &["alpha"]);
    // Each round prints more than a pipe holds.
    let server = "while echo tick && head -c 70000 /dev/zero >&2; do echo >>/run/rounds; sleep 0.1; done";
    cluster.script(&format!(
        "shimai resource create server exec start='({server}) & echo $! >>/run/pid' \
         monitor='test -s /run/pid && kill -0 $(cat /run/pid)' stop='kill $(cat /run/pid) && rm /run/pid'"
    ));
    cluster.wait_started("server");
    let keeps_printing = || {
        cluster.script(": >/run/rounds");
        cluster.wait_for("[ $(wc -l </run/rounds) -ge 5 ]");
    };
    keeps_printing();
    cluster.wait_for(&format!("grep 'INFO tick.*server' {LOG} && grep 'too much output' {LOG}"));
    let process = cluster.script("cat /run/pid");

    cluster.script("kill -9 $(cat /run/shimai/shimaid.lock)");
    cluster.wait_for("flock -n /run/shimai/shimaid.lock true");
    keeps_printing();
    cluster.script(&format!("shimaid --state-dir /run/shimai/../state >>{LOG} 2>&1 &"));
    cluster.wait_started("server");
    keeps_printing();
    assert_eq!(cluster.script("cat /run/pid"), process);

    cluster.script("shimai resource disable server");
    cluster.wait_for("[ ! -e /run/pid ] && ! pgrep -r R,S -x cat");
}
