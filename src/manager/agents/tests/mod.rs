//! Tests that run real programs: correct agents, misbehaving agents and health checks.

#[cfg(feature = "full")]
pub(super) mod systemd;

use std::collections::BTreeMap;
use std::fs;
use std::future::Future;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;

use super::*;

pub(super) fn wait<T>(future: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

fn pause() {
    wait(async { tokio::time::sleep(Duration::from_millis(20)).await });
}

/// A `Host` whose directories are all inside one temporary directory.
pub(super) struct Fixture {
    pub(super) host: AgentHost,
    pub(super) dir: tempfile::TempDir,
}

impl Fixture {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let host = AgentHost {
            own_agents: at("agents"),
            tools: at("tools"),
            run: at("run"),
            daemon: at("run"),
            init_scripts: at("init.d"),
            plugins: at("plugins"),
            systemd: at("systemd"),
            ..AgentHost::default()
        };
        Self { host, dir }
    }

    /// Writes an executable shell script at the relative path `relative_path`.
    fn install(&self, relative_path: &str, script: &str) {
        let path = self.dir.path().join(relative_path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn run(&self, agent: &str, operation: &str, parameters: &[(&str, &str)]) -> AgentResult {
        self.run_for(agent, operation, parameters, Duration::from_secs(30))
    }

    fn run_for(&self, agent: &str, operation: &str, parameters: &[(&str, &str)], limit: Duration) -> AgentResult {
        wait(self.host.run(&call(agent, operation, parameters, limit)))
    }

    fn code(&self, agent: &str, operation: &str, parameters: &[(&str, &str)]) -> Option<u8> {
        self.run(agent, operation, parameters).code
    }
}

pub(super) fn call(agent: &str, operation: &str, parameters: &[(&str, &str)], timeout: Duration) -> AgentCall {
    AgentCall {
        service: "it".into(),
        agent: agent.into(),
        operation: operation.into(),
        interval: Duration::ZERO,
        timeout,
        parameters: parameters.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect(),
        meta: BTreeMap::new(),
        check_level: None,
    }
}

/// A promotable agent like Pacemaker's `Stateful`, which sets its promotion score.
const STATEFUL: &str = r#"
state="$HA_RSCTMP/$OCF_RESOURCE_INSTANCE"
case "$1" in
    start) echo unpromoted > "$state"; crm_attribute --promotion -v "$OCF_RESKEY_score" ;;
    promote) echo promoted > "$state" ;;
    demote) echo unpromoted > "$state" ;;
    stop) rm -f "$state" ;;
    monitor)
        [ -f "$state" ] || exit 7
        grep -q '^promoted' "$state" && exit 8
        exit 0 ;;
    meta-data) echo '<resource-agent name="stateful"><parameters><parameter name="score" required="1">
        <shortdesc>How fit it is</shortdesc><content type="integer"/></parameter></parameters></resource-agent>' ;;
    *) echo "usage: start stop" >&2; exit 3 ;;
esac"#;

#[test]
fn promotable_agent_changes_roles_and_finds_the_pacemaker_tools() {
    let fixture = Fixture::new();
    fixture.install("agents/test/stateful", STATEFUL);
    let record_file = fixture.dir.path().join("heard");
    fixture.install("shimai", &format!("echo \"${{0##*/}} $OCF_RESOURCE_INSTANCE $*\" > {}", record_file.display()));
    for _ in 0..2 {
        fixture.host.provide_tools(&fixture.dir.path().join("shimai")).unwrap();
        // The stand-in script cannot act as the cgroup wrapper.
        fs::remove_file(fixture.host.tools.join(IN_CGROUP)).unwrap();
    }
    let codes = ["monitor", "start", "monitor", "promote", "monitor", "demote", "monitor", "stop", "monitor", "dance"]
        .map(|operation| fixture.code("ocf:test:stateful", operation, &[("score", "7")]));
    assert_eq!(codes, [7, 0, 0, 0, 8, 0, 0, 0, 7, 3].map(Some));
    assert_eq!(fs::read_to_string(record_file).unwrap(), "crm_attribute it --promotion -v 7\n");
    assert_eq!(fixture.host.installed().iter().filter(|name| name.contains(":test:")).count(), 1);
    let metadata = wait(fixture.host.describe("ocf:test:stateful")).unwrap();
    assert_eq!(
        metadata.judge(&BTreeMap::new())[0].to_string(),
        "stateful needs the parameter \"score\" (How fit it is)"
    );
    assert!(wait(fixture.host.describe("ocf:test:nothing")).unwrap_err().to_string().contains("not installed"));
}

#[test]
fn misbehaving_agents_give_bounded_results() {
    let fixture = Fixture::new();
    fixture.install("agents/test/hangs", "trap '' TERM; echo ocf-exit-reason:waiting for a disk >&2; sleep 100 & wait");
    // Each of these bytes becomes an escape sequence of six characters.
    let flood = r"head -c 300000 /dev/zero | tr '\0' '\001'";
    fixture.install("agents/test/babbles", &format!("{flood}; {flood} >&2; exit 1"));
    fixture.install("agents/test/leaves", "sleep 20 & exit 0");
    fixture.install("agents/test/dies", "kill -9 $$");
    fixture.install("agents/test/invents", "echo strange >&2; exit 250");
    fixture.install("agents/test/explains", "echo ocf-exit-reason:no disk >&2; echo bye >&2; exit 5");
    let hangs = fixture.run_for("ocf:test:hangs", "start", &[], Duration::from_secs(1));
    assert_eq!(hangs.code, None);
    assert!(hangs.reason.ends_with("waiting for a disk"), "{}", hangs.reason);
    assert_eq!(fixture.run("ocf:test:babbles", "start", &[]), AgentResult::because(1, r"\u0001".repeat(33)));
    assert_eq!(fixture.run_for("ocf:test:leaves", "start", &[], Duration::from_secs(15)), AgentResult::of(0));
    assert_eq!(fixture.run("ocf:test:dies", "start", &[]), AgentResult::none("it was killed by signal 9"));
    assert_eq!(fixture.run("ocf:test:invents", "start", &[]), AgentResult::because(250, "strange"));
    assert_eq!(fixture.run("ocf:test:explains", "start", &[]), AgentResult::because(5, "no disk"));
    assert_eq!(fixture.code("ocf:test:missing", "start", &[]), Some(5));
    assert_eq!(fixture.run("dummy", "start", &[]).code, Some(6));
}

#[test]
fn leftover_agents_are_killed_but_their_servers_survive() {
    let fixture = Fixture::new();
    let file = fixture.dir.path().join("server").display().to_string();
    let script = format!("setsid sleep 60 & echo $! > {file}.new; mv {file}.new {file}; sleep 70; exit 0");
    fixture.install("agents/test/old", &script);
    let host = fixture.host.clone();
    let old = call("ocf:test:old", "start", &[], Duration::from_secs(60));
    let former = std::thread::spawn(move || wait(host.run(&old)));
    let server = loop {
        match fs::read_to_string(&file) {
            Ok(text) => break text.trim().to_owned(),
            Err(_) => pause(),
        }
    };
    let other = AgentHost { run: "/nowhere".into(), ..fixture.host.clone() };
    assert_eq!(other.end_leftovers(), 0, "another daemon's processes are left alone");
    // The server gets its own session shortly after it starts.
    let session = || fs::read_to_string(format!("/proc/{server}/stat")).unwrap().split(' ').nth(5).map(str::to_owned);
    while session().as_deref() != Some(server.as_str()) {
        pause();
    }
    assert_eq!(fixture.host.end_leftovers(), 1);
    assert_eq!(former.join().unwrap(), AgentResult::none("it was killed by signal 9"));
    let server = nix::unistd::Pid::from_raw(server.parse().unwrap());
    nix::sys::signal::kill(server, nix::sys::signal::Signal::SIGKILL).expect("the server still runs");
}

/// Runs `ocf:heartbeat:Dummy`, the usual first agent to try.
#[cfg_attr(not(feature = "system-tests"), ignore = "needs the package resource-agents")]
#[test]
fn heartbeat_dummy_agent_runs_unchanged() {
    let fixture = Fixture::new();
    assert!(
        fixture.host.ocf_root.join("resource.d/heartbeat/Dummy").try_exists().unwrap(),
        "install the package resource-agents"
    );
    let codes = ["monitor", "start", "monitor", "stop", "monitor", "validate-all"]
        .map(|operation| fixture.code("ocf:heartbeat:Dummy", operation, &[]));
    assert_eq!(codes, [7, 0, 0, 0, 7, 0].map(Some));
    let metadata = wait(fixture.host.describe("ocf:heartbeat:Dummy")).unwrap();
    assert!(metadata.operations.iter().any(|advice| advice.name == "monitor" && advice.interval.is_some()));
}

#[test]
fn init_script_exit_codes_are_mapped_to_ocf() {
    let fixture = Fixture::new();
    fixture.install("init.d/old", "case $1 in status) exit ${CODE:-3};; start|stop) exit 0;; esac; exit 2");
    fixture.install("init.d/dead", "exit 1");
    let code = |agent: &str, operation: &str| fixture.code(agent, operation, &[]);
    assert_eq!((code("lsb:old", "monitor"), code("lsb:old", "start")), (Some(7), Some(0)));
    assert_eq!((code("lsb:dead", "monitor"), code("lsb:none", "start")), (Some(7), Some(5)));
    for (exit, monitor, start) in
        [(0, 0, 0), (2, 7, 2), (4, 1, 4), (7, 1, 7), (8, 1, 1), (150, 5, 1), (151, 4, 1), (190, 1, 1)]
    {
        let agent = format!("lsb:exits{exit}");
        fixture.install(&format!("init.d/exits{exit}"), &format!("exit {exit}"));
        assert_eq!((code(&agent, "monitor"), code(&agent, "start")), (Some(monitor), Some(start)), "{agent}");
    }
    assert_eq!(code("lsb:old", "promote"), Some(3));
    // The test host has no systemd.
    assert_eq!((code("systemd:old.service", "monitor"), code("service:old", "monitor")), (Some(7), Some(7)));
}

#[test]
fn exec_agent_starts_monitors_and_stops_with_commands() {
    let fixture = Fixture::new();
    let file = fixture.dir.path().join("runs").display().to_string();
    let start = format!("(sleep 0.5; touch {file}) &");
    let stop = format!("rm {file}");
    let monitor = format!("test -f {file}");
    let parameters = [("start", start.as_str()), ("stop", stop.as_str()), ("monitor", monitor.as_str())];
    let code = |operation: &str| fixture.code("exec", operation, &parameters);
    assert_eq!((code("monitor"), code("start"), code("monitor")), (Some(7), Some(0), Some(0)));
    fs::remove_file(&file).unwrap();
    assert_eq!(code("monitor"), Some(1), "it was started");
    assert_eq!(code("start"), Some(0));
    assert_eq!((code("stop"), code("monitor")), (Some(0), Some(7)));
    let missing = fixture.run("exec", "start", &[]);
    assert_eq!(missing, AgentResult::because(6, "exec needs the parameter \"monitor\""));
}

/// Starts a server that sends a fixed reply to every client, and returns its port.
fn serve(response: &'static str) -> u16 {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let _ = (&stream).write_all(response.as_bytes());
            let _ = stream.shutdown(std::net::Shutdown::Write);
            // Closing with unread data would reset the connection.
            let _ = std::io::copy(&mut &stream, &mut std::io::sink());
        }
    });
    port
}

#[test]
fn http_and_tcp_checks_monitor_an_external_server() {
    let fixture = Fixture::new();
    let port = serve("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nall well\n");
    let url = format!("http://127.0.0.1:{port}/health");
    let web = [("url", url.as_str()), ("contains", "all well")];
    let code = |operation: &str| fixture.code("http", operation, &web);
    assert_eq!((code("monitor"), code("start"), code("monitor")), (Some(7), Some(0), Some(0)));
    assert_eq!(
        fixture.run("http", "monitor", &[("url", &url), ("status", "500")]).reason,
        format!("http://127.0.0.1:{port}/…: the status is 200, not 500")
    );
    assert!(fixture.run("http", "monitor", &[("url", &url), ("contains", "ill")]).reason.contains("does not contain"));
    assert_eq!((code("stop"), code("monitor")), (Some(0), Some(7)));

    let port = serve("220 ready\r\n").to_string();
    assert_eq!(fixture.code("tcp", "start", &[("port", &port), ("expect", "ready")]), Some(0));
    assert_eq!(fixture.code("tcp", "monitor", &[("port", &port), ("expect", "READY")]), Some(1));
    let closed_port = fixture.run_for("tcp", "start", &[("port", "1")], Duration::from_secs(2));
    assert!(closed_port.code == Some(1) && closed_port.reason.contains("127.0.0.1:1"), "{closed_port:?}");
}

#[test]
fn nagios_plugin_runs_as_a_check() {
    let fixture = Fixture::new();
    fixture.install("plugins/check_x", "echo \"X $*\"; [ \"$2\" = 5 ] && exit 1; exit 2");
    assert_eq!(fixture.code("nagios:check_x", "start", &[("port", "5")]), Some(0));
    assert_eq!(fixture.run("nagios:check_x", "monitor", &[("port", "6")]), AgentResult::because(1, "X --port 6"));
}

#[cfg_attr(not(feature = "system-tests"), ignore = "needs root")]
#[test]
fn mount_stop_kills_users_and_unmounts() {
    let fixture = Fixture::new();
    let directory = fixture.dir.path().join("a place").display().to_string();
    let parameters = [("device", "shimai-test"), ("directory", directory.as_str()), ("fstype", "tmpfs")];
    assert_eq!(fixture.run("mount", "start", &parameters), AgentResult::of(0), "this test needs root");
    assert_eq!(fixture.code("mount", "start", &parameters), Some(0));
    assert_eq!(fixture.code("mount", "monitor", &parameters), Some(0));
    let other = [("device", "other"), ("directory", directory.as_str())];
    assert!(fixture.run("mount", "monitor", &other).reason.starts_with("shimai-test is mounted at"));
    // One process exits on SIGTERM, and the other needs SIGKILL.
    let spawn_user = |script: &str| {
        std::process::Command::new("/bin/sh").args(["-c", script]).current_dir(&directory).spawn().unwrap()
    };
    let mut user_processes = [spawn_user("sleep 100"), spawn_user("trap '' TERM; while :; do sleep 0.1; done")];
    let stopped = fixture.run_for("mount", "stop", &parameters, Duration::from_secs(6));
    user_processes.iter_mut().for_each(|user_process| assert!(!user_process.wait().unwrap().success()));
    assert_eq!(stopped, AgentResult::of(0));
    assert_eq!(fixture.code("mount", "monitor", &parameters), Some(7));
    assert_eq!(fixture.code("mount", "stop", &parameters), Some(0));
}

#[test]
fn traces_find_leftovers_although_the_agent_reports_stopped() {
    let fixture = Fixture::new();
    fixture.install("agents/test/liar", "exit 7");
    let traces = |parameters: &[(&str, &str)]| {
        wait(fixture.host.traces(call("ocf:test:liar", "monitor", parameters, METADATA_TIMEOUT)))
    };
    assert_eq!(traces(&[("directory", "/proc/sys/fs/none"), ("ip", "192.0.2.77")]), [""; 0]);
    assert_eq!(traces(&[("address", "192.0.2.77/24,127.0.0.1/8")]), ["the address 127.0.0.1 is assigned"]);
    assert_eq!(traces(&[("directory", "/proc")])[0], "/proc is mounted");
    let number = fixture.dir.path().join("number");
    let start = format!("sleep 60 >/dev/null 2>&1 & echo $! >{}", number.display());
    assert_eq!(fixture.code("exec", "start", &[("start", &start), ("monitor", "true")]), Some(0));
    let number: i32 = fs::read_to_string(number).unwrap().trim().parse().unwrap();
    let found = traces(&[]);
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(number), nix::sys::signal::Signal::SIGKILL).unwrap();
    assert!(matches!(&found[..], [line] if line.starts_with(&format!("process {number} "))), "{found:?}");
}

#[test]
fn kill_without_a_cgroup_selects_only_that_service_by_environment() {
    let fixture = Fixture::new();
    let parameters = [("start", "setsid sleep 60 >/dev/null 2>&1 &"), ("monitor", "true")];
    let [one, other] = ["one", "other"].map(|name| AgentCall {
        service: name.into(),
        ..call("shimai:exec", "start", &parameters, Duration::from_secs(20))
    });
    wait(async {
        for start in [&one, &other] {
            assert_eq!(fixture.host.run(start).await, AgentResult::of(0));
        }
        assert_eq!(fixture.host.kill(&one).await, Ok(()));
        assert_eq!(["one", "other"].map(|name| fixture.host.processes(name).unwrap().len()), [0, 1]);
        assert_eq!(fixture.host.kill(&other).await, Ok(()));
    });
}

#[test]
fn stop_after_a_failure_ends_only_the_processes_of_that_service() {
    let fixture = Fixture::new();
    let exec = |service: &str, operation, start: &str, stop: &str| AgentCall {
        service: service.into(),
        ..call("exec", operation, &[("start", start), ("stop", stop), ("monitor", "true")], METADATA_TIMEOUT)
    };
    let stop = |line: &str, is_after_failure: bool| {
        let meta = is_after_failure.then(|| ("after_failure".to_owned(), "true".to_owned())).into_iter().collect();
        wait(fixture.host.run(&AgentCall { meta, ..exec("one", "stop", "", line) })).code
    };
    let counts = || ["one", "one-more"].map(|name| fixture.host.processes(name).unwrap().len());
    let await_counts = |expected| {
        assert!(
            (0..3000).any(|_| counts() == expected || {
                pause();
                false
            }),
            "{:?}",
            counts()
        )
    };

    // The second process ignores SIGTERM. The other service passes the name of the first one to its child.
    let one = "exec >/dev/null 2>&1; setsid sleep 100 & trap '' TERM; setsid sleep 100 &";
    let other = "SERVICE=one OCF_RESOURCE_INSTANCE=one setsid sleep 100 >/dev/null 2>&1 &";
    for start in [exec("one", "start", one, ""), exec("one-more", "start", other, "")] {
        assert_eq!(wait(fixture.host.run(&start)), AgentResult::of(0));
    }
    await_counts([2, 1]);

    assert_eq!((stop("", false), counts()), (Some(0), [2, 1]), "an ordinary stop");
    assert_eq!((stop("false", true), counts()), (Some(1), [2, 1]), "a failed stop");
    assert_eq!(stop("", true), Some(0));
    await_counts([0, 1]);
    assert_eq!(wait(fixture.host.kill(&exec("one-more", "stop", "", ""))), Ok(()));
}
