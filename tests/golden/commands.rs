//! Tests the output and exit codes of offline commands on configurations and idle disks.

use std::fs;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

/// A temporary directory with a configuration and its disks.
struct Workspace(tempfile::TempDir);

impl Workspace {
    fn new(config: &str) -> Self {
        let workspace = Self(tempfile::tempdir().expect("a temporary directory can be created"));
        fs::write(workspace.path("c.res"), config).expect("room");
        workspace
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn disk(&self, name: &str, mib: u64) {
        fs::File::create(self.path(name)).and_then(|file| file.set_len(mib << 20)).expect("the file can be resized");
    }

    fn run_with(&self, arguments: &[&str], input: &str) -> Output {
        let mut child = Command::new(env!("CARGO_BIN_EXE_shimai"))
            .current_dir(self.0.path())
            .args(["--node", "alice", "--run-dir"])
            .arg(self.0.path())
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("the program is built");
        // The program may exit without reading its input.
        let _ = child.stdin.take().expect("it is piped").write_all(input.as_bytes());
        child.wait_with_output().expect("the child can be waited for")
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.run_with(&[&["-c", "c.res"], arguments].concat(), "")
    }

    #[track_caller]
    fn ok(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments);
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", stderr_of(&output));
        String::from_utf8(output.stdout).expect("text")
    }

    /// Runs a command, asserts that it exits with `code`, and returns its standard error.
    #[track_caller]
    fn refused(&self, arguments: &[&str], code: i32) -> String {
        let output = self.run(arguments);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {}", stderr_of(&output));
        stderr_of(&output)
    }
}

fn stderr_of(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn resource(name: &str, minor: u8, meta: &str) -> String {
    format!(
        "resource {name} {{ device minor {minor}; disk {name}.img; meta-disk {meta};
            on alice {{ node-id 0; address 10.0.0.1:770{minor}; }}
            on bob {{ node-id 1; address 10.0.0.2:770{minor}; }} }}\n"
    )
}

/// Returns a stacked resource, which shimai parses but does not serve.
fn stacked(lower: &str) -> String {
    format!(
        "resource u {{ stacked-on-top-of {lower} {{ device minor 10; node-id 0; address 10.0.0.1:7710; }}
            on carol {{ node-id 1; device minor 10; disk x; meta-disk internal; address 10.0.0.3:7710; }} }}\n"
    )
}

#[test]
fn exit_codes_distinguish_usage_configuration_and_system_errors() {
    let workspace = Workspace::new(&resource("r", 0, "internal"));
    let missing = workspace.run_with(&["-c", "absent.res", "dump"], "");
    assert_eq!((missing.status.code(), stderr_of(&missing).trim_end()), (Some(20), MISSING));
    workspace.refused(&["dump", "nosuch"], 1);
    workspace.refused(&["create-md", "nosuch"], 1);
    for faulty in ["resource r { net { ping-itn 3; } }", "resource r {", "include \"absent.res\";"] {
        fs::write(workspace.path("c.res"), faulty).expect("room");
        for verb in ["dump", "lint", "create-md"] {
            workspace.refused(&[verb, "all"], 10);
        }
    }
    let three = resource("r", 0, "internal").replace("on bob", "on carol { node-id 2; address 10.0.0.3:7700; } on bob");
    fs::write(workspace.path("c.res"), three).expect("room");
    assert!(workspace.refused(&["create-md", "r"], 10).contains("has 3 hosts"));
    workspace.refused(&["lint"], 10);
    workspace.ok(&["dump"]);
}

const MISSING: &str = "cannot read the configuration absent.res: No such file or directory (os error 2)";

#[test]
fn a_configuration_comes_from_standard_input() {
    let workspace = Workspace::new("");
    let text = resource("r", 0, "internal");
    let output = workspace.run_with(&["-c", "-", "dump", "r"], &text);
    assert_eq!(output.status.code(), Some(0), "{}", stderr_of(&output));
    assert!(String::from_utf8_lossy(&output.stdout).contains("resource r {"));
    let output = workspace.run_with(&["-c", "-", "up", "r"], &text);
    assert_eq!(output.status.code(), Some(20));
    assert!(stderr_of(&output).contains("the daemon cannot read the configuration"), "{}", stderr_of(&output));
}

#[test]
fn the_sample_is_a_configuration() {
    let workspace = Workspace::new("");
    let sample = workspace.ok(&["sample-config"]);
    assert!(sample.contains("#timeout 60;"), "{sample}");
    fs::write(workspace.path("c.res"), sample).expect("room");
    workspace.ok(&["dump"]);
}

#[test]
fn lint_and_dump_cover_only_the_named_resources() {
    let noisy = |name: &str, minor| resource(name, minor, "internal").replace("device", "net { tcp-cork no; } device");
    let workspace = Workspace::new(&format!("{}{}{}", noisy("r", 0), noisy("s", 1), stacked("r")));
    assert_eq!(workspace.ok(&["lint", "s"]).lines().count(), 1);
    // A stacked resource gets a lint remark, and the other resources still get theirs.
    let all = workspace.ok(&["lint"]);
    assert!(all.lines().count() == 3 && all.contains("resource u is stacked on r"), "{all}");
    assert!(workspace.refused(&["dump", "r/7"], 1).contains("whole resources"));
    assert!(workspace.refused(&["lint", "nosuch"], 1).contains("there is no resource \"nosuch\""));
}

#[test]
fn a_resource_that_is_not_served_does_not_keep_the_others_from_their_metadata() {
    let workspace =
        Workspace::new(&format!("{}{}{}", resource("r", 0, "internal"), stacked("r"), resource("s", 1, "internal")));
    ["r.img", "s.img"].iter().for_each(|disk| workspace.disk(disk, 16));
    let output = workspace.run(&["create-md", "all"]);
    assert_eq!(output.status.code(), Some(0), "{}", stderr_of(&output));
    assert!(
        stderr_of(&output).contains("resource \"u\" is stacked on \"r\", and stacking is not supported; skipped"),
        "{}",
        stderr_of(&output)
    );
    assert_eq!(workspace.ok(&["get-gi", "all"]).lines().count(), 2);
    assert!(workspace.refused(&["create-md", "u"], 10).contains("stacked"));
}

#[test]
fn new_metadata_has_the_shape_that_was_asked_for() {
    let workspace = Workspace::new(&resource("r", 0, "internal"));
    workspace.disk("r.img", 16);
    let message = workspace.refused(&["create-md", "--format", "v08", "--max-peers", "5", "r"], 1);
    assert_eq!(message, "r: v08 metadata has room for 1 peer, not for 5\n");
    for wrong in [["--al-stripes", "1025"], ["--al-stripe-size-kB", "33"], ["--peer-max-bio-size", "1048577"]] {
        workspace.refused(&["create-md", wrong[0], wrong[1], "r"], 1);
    }
    let shape = ["--al-stripes", "4", "--al-stripe-size-kB", "64", "--peer-max-bio-size", "131072"];
    workspace.ok(&[&["create-md"], &shape[..], &["--max-peers", "3", "r"]].concat());
    let dump = workspace.ok(&["dump-md", "r"]);
    for line in ["max-peers 3;", "al-stripes 4;", "al-stripe-size-4k 16;", "la-peer-max-bio-size 131072;"] {
        assert!(dump.contains(line), "{line}: {dump}");
    }
}

#[test]
fn a_dump_is_restored_from_standard_input_and_identifiers_are_set() {
    let workspace = Workspace::new(&resource("r", 0, "internal"));
    workspace.disk("r.img", 16);
    workspace.ok(&["create-md", "--format", "v08", "r"]);
    let line = "1234567890ABCDEE:00000000000000B0:0000000000000000:0000000000000000:1:1:0:0:0:0:0";
    assert!(workspace.ok(&["set-gi", "r", line]).ends_with(&format!("set GI to  {line}\n")));
    // One node's peer has node id 1, but v08 has no node ids.
    assert_eq!(workspace.ok(&["get-gi", "r"]), format!("{line}\n"));
    let dump = workspace.ok(&["dump-md", "r"]);
    workspace.ok(&["wipe-md", "--force", "r"]);
    let message = workspace.refused(&["dump-md", "r"], 1);
    assert!(message.contains("no metadata found") && message.contains("next: shimai create-md r/0"), "{message}");
    let output = workspace.run_with(&["-c", "c.res", "restore-md", "--force", "r", "-"], &dump);
    assert_eq!(output.status.code(), Some(0), "{}", stderr_of(&output));
    assert_eq!(workspace.ok(&["dump-md", "r"]), dump);
    fs::write(workspace.path("text"), &dump).expect("room");
    workspace.ok(&["restore-md", "--force", "r", "text"]);
    assert_eq!(workspace.ok(&["dump-md", "r"]), dump);
    fs::write(workspace.path("text"), [0xFF; 9]).expect("room");
    assert!(workspace.refused(&["restore-md", "--force", "r", "text"], 20).contains("text is not a text file"));
}

/// The path must be absolute, because the dump may be read from another directory.
#[test]
fn dump_prints_template_files_with_absolute_paths() {
    let workspace = Workspace::new(&resource("r", 0, "internal").replace("device", "template-file sub/common; device"));
    fs::create_dir(workspace.path("sub")).expect("the directory is writable");
    fs::write(workspace.path("sub/common"), "common { net { ping-int 3; } }").expect("room");
    let whole = fs::canonicalize(workspace.path("sub/common")).expect("the file exists");
    assert!(workspace.ok(&["dump"]).contains(&format!("template-file {};", whole.display())));
}

/// The error must not suggest `create-md` when unreadable metadata exists.
#[test]
fn metadata_of_a_newer_version_is_not_to_be_replaced() {
    use std::os::unix::fs::FileExt;
    let workspace = Workspace::new(&resource("r", 0, "internal"));
    workspace.disk("r.img", 16);
    let disk = fs::File::options().write(true).open(workspace.path("r.img")).expect("the disk can be opened");
    disk.write_all_at(&0x8374_026E_u32.to_be_bytes(), (16 << 20) - 4096 + 0x3C).expect("room");
    let message = workspace.refused(&["dump-md", "r"], 1);
    let expected = "r/0: r.img: metadata of a newer version (magic 0x8374026e); only v08 and v09 are supported\n";
    assert_eq!(message, expected);
    assert!(workspace.refused(&["create-md", "r"], 1).contains("found DRBD metadata of another version"));
}

#[test]
fn resources_share_a_metadata_device() {
    let workspace = Workspace::new(&format!("{}{}", resource("p", 0, "meta.img[0]"), resource("q", 1, "meta.img[1]")));
    workspace.disk("meta.img", 256);
    workspace.ok(&["create-md", "p"]);
    workspace.ok(&["create-md", "q"]);
    assert_eq!(workspace.ok(&["get-gi", "all"]).lines().count(), 2);
    workspace.refused(&["create-md", "q"], 1);
}

/// Cluster commands have their own help table. Help neither contacts the daemon nor runs the command.
#[test]
fn commands_of_the_cluster_are_explained_without_a_daemon() {
    let workspace = Workspace::new("");
    let create = workspace.ok(&["resource", "create", "--help"]);
    assert!(create.contains("\nUsage: shimai resource create ID AGENT|@TEMPLATE [NAME=VALUE]..."), "{create}");
    assert!(create.contains("\nExamples:\n  shimai resource create vip IPaddr2 "), "{create}");
    assert_eq!(workspace.ok(&["help", "resource", "create"]), create);
    let fence = "Fences a node immediately.\nWith --wait[=SECONDS], it waits for the result.\n\
                 With --dry-run, it changes nothing, and shows what would stop, start or move.\n\n\
                 Usage: shimai stonith fence NODE [--off]\n\nExamples:\n  shimai stonith fence c\n";
    for args in [&["fence", "--help", "c"][..], &["stonith", "fence", "c", "--help"], &["stonith", "help", "fence"]] {
        let expected = if args[0] == "fence" { workspace.ok(&["stonith", "--help"]) } else { fence.to_owned() };
        assert_eq!(workspace.ok(args), expected, "{args:?}");
    }
    for group in
        ["cluster", "quorum", "resource", "constraint", "property", "node", "stonith", "alert", "domain", "config"]
    {
        let listed = workspace.ok(&[group, "--help"]);
        assert!(listed.contains(&format!("\nUsage: shimai {group} <COMMAND>\n\nCommands:\n  ")), "{listed}");
    }
    assert!(workspace.ok(&["help", "status"]).contains("Usage: shimai status [OPTIONS] [TARGET]"));
    assert!(workspace.ok(&["help"]).contains("  cluster "));
    assert_eq!(
        workspace.refused(&["resource", "creat", "--help"], 1),
        "shimai: \"creat\" is not a valid command; did you mean \"create\"?\nnext: shimai help\n"
    );
}

#[test]
fn default_help_fits_one_screen_and_topics_have_the_rest() {
    let workspace = Workspace::new("");
    let short = workspace.ok(&["--help"]);
    assert!(short.lines().count() < 24 && short == workspace.ok(&["help"]), "{short}");
    for (topic, expected) in [("drbd", [true, false]), ("pcs", [false, true]), ("all", [true, true])] {
        let help = workspace.ok(&["help", topic]);
        assert_eq!(["\n  create-md ", "\n  stonith "].map(|name| help.contains(name)), expected, "{help}");
    }
    let create = workspace.ok(&["volume", "create", "--help"]);
    let (own, global) = create.split_once("\nGlobal options:\n").expect("the global options have a heading");
    assert!(own.contains("--nodes <") && global.contains("--node <"), "{create}");
}

#[test]
fn usage_error_is_one_line_and_names_the_help() {
    let workspace = Workspace::new("");
    for (line, expected) in [
        ("volume grow data", "--size <SIZE>; usage: volume grow "),
        ("volume create data --sise 1G", "a similar argument exists: '--size'"),
        ("volume create data --size 1G --node other", "use --nodes other"),
        ("pool create fast --lvm vg0 --node=a,b", "use --nodes a,b"),
        ("snapshot delete data", "expected VOLUME@SNAPSHOT"),
    ] {
        let words = Vec::from_iter(line.split(' '));
        let text = workspace.refused(&words, 1);
        let (message, next) = text.split_once('\n').unwrap();
        assert!(message.starts_with("shimai: ") && message.contains(expected), "{text}");
        assert_eq!(next, format!("next: shimai {} --help\n", words[..2].join(" ")));
    }
}

/// Without a daemon, every cluster command reports that shimaid does not answer.
#[test]
fn commands_of_the_cluster_need_a_daemon_to_be_done() {
    let workspace = Workspace::new("");
    let message = workspace.refused(&["resource", "enable", "web"], 20);
    assert!(message.starts_with("shimai: shimaid does not answer at "), "{message}");
}
