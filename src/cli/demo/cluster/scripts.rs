//! The demo's resource agents and fence agent: ordinary shell scripts, like those that users write.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Context;

use super::Flaw;

/// Shell helpers for all the scripts. `alive` treats a zombie process as not running.
const SHELL_HELPERS: &str = r#"alive() {
    [ -n "$1" ] && read -r _ _ state _ 2>/dev/null <"/proc/$1/stat" && [ "$state" != Z ] && [ "$state" != X ]
}
ended() {
    while alive "$1"; do sleep 0.1; done
}
number() {
    { read -r process <"$1"; } 2>/dev/null && echo "$process"
}
"#;

/// The OCF agent for the web server, which writes its process ID to the daemon's run directory.
const WEB_AGENT: &str = r#"
page=$(number "$SHIMAI_RUN_DIR/page.process")
case $1 in
    start)
        alive "$page" && exit 0
        rm -f "$SHIMAI_RUN_DIR/page.process"
        "PROGRAM" --run-dir "$SHIMAI_RUN_DIR" demo-page >/dev/null 2>&1 </dev/null &
        until [ -s "$SHIMAI_RUN_DIR/page.process" ]; do alive $! || exit 1; sleep 0.1; done
        ;;
    stop) alive "$page" && kill "$page" && ended "$page"; exit 0 ;;
    monitor) alive "$page" || exit 7 ;;
    meta-data) echo '<resource-agent name="page"><version>1</version></resource-agent>' ;;
    *) exit 3 ;;
esac
"#;

/// A faulty virtual IP agent that reports success but configures no address.
const FAULTY_ADDRESS_AGENT: &str = r#"
case $1 in
    start) : >"$SHIMAI_RUN_DIR/idle" ;;
    stop) rm -f "$SHIMAI_RUN_DIR/idle" ;;
    monitor) [ -e "$SHIMAI_RUN_DIR/idle" ] || exit 7 ;;
    meta-data) echo '<resource-agent name="idle"><version>1</version></resource-agent>' ;;
    *) exit 3 ;;
esac
"#;

/// The fence agent, a simulated power switch: it kills the node's daemon and web server.
const FENCE_AGENT: &str = r#"
while IFS== read -r name value; do
    case $name in
        action) action=$value ;;
        plug | port | nodename) node=$value ;;
    esac
done
daemon=$(number "FOLDER/$node/shimaid.lock")
page=$(number "FOLDER/$node/page.process")
case $action in
    metadata)
        echo '<resource-agent name="fence_demo" shortdesc="The power of the demonstration"><parameters>'
        echo '<parameter name="plug"><content type="string"/></parameter></parameters><actions>'
        for each in on off reboot status monitor metadata; do echo "<action name=\"$each\"/>"; done
        echo '</actions></resource-agent>'
        ;;
    off)
        LIE
        for process in $daemon $page; do kill -9 "$process"; done 2>/dev/null
        ended "$daemon"
        ;;
    status)
        LIE
        alive "$daemon" || exit 2
        ;;
    on | monitor) ;;
    *) exit 1 ;;
esac
exit 0
"#;

/// Makes the fence agent faulty: it reports that the node is off without doing anything.
const FAULTY_FENCE_CODE: &str = r#"[ "$action" = off ] && exit 0; exit 2"#;

/// Writes the scripts into `dir`: the resource agents under `agents` (the daemons' `OCF_ROOT`), and the fence agent
/// under `power`.
pub(super) fn write(dir: &Path, flaw: Option<Flaw>) -> anyhow::Result<()> {
    let program = std::env::current_exe().context("cannot find this program")?;
    let agents = dir.join("agents/resource.d/demo");
    let page = WEB_AGENT.replace("PROGRAM", &program.to_string_lossy());
    write_script(&agents.join("page"), &page)?;
    write_script(&agents.join("idle"), FAULTY_ADDRESS_AGENT)?;
    let faulty_code = if flaw == Some(Flaw::Fence) { FAULTY_FENCE_CODE } else { ":" };
    write_script(
        &dir.join("power/fence_demo"),
        &FENCE_AGENT.replace("FOLDER", &dir.to_string_lossy()).replace("LIE", faulty_code),
    )
}

fn write_script(path: &Path, text: &str) -> anyhow::Result<()> {
    let created = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| {
        fs::write(path, format!("#!/bin/sh\n{SHELL_HELPERS}{text}"))?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o755))
    });
    created.with_context(|| format!("cannot write {}", path.display()))
}
