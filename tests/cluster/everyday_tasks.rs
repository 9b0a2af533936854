//! Twelve tasks of an administrator. Each takes at most two commands, to which the help leads.

use crate::volume_file_systems::Machines;

struct Administrator(Machines);

impl Administrator {
    /// Runs one or two commands for a task, and returns their output. The help of the first has the `topic` that a reader looks for.
    fn task(&self, side: usize, topic: &str, commands: &[&str]) -> String {
        assert!((1..=2).contains(&commands.len()));
        let helps = Vec::from_iter(commands.iter().map(|command| self.help_for(command)));
        assert!(helps[0].to_lowercase().contains(topic), "the help says nothing of {topic}: {}", helps[0]);
        commands.iter().map(|command| self.0.sh(side, &format!("shimai {command} 2>&1"))).collect()
    }

    /// Follows the help from its list of all commands to this command, and returns that line and the command's page.
    fn help_for(&self, command: &str) -> String {
        let mut page = self.0.sh(0, "shimai help all");
        let mut path = String::new();
        let mut entry = String::new();
        for word in command.split(' ') {
            let Some(line) = page.lines().find(|line| line.starts_with(&format!("  {word}  "))) else { break };
            entry = line.to_owned();
            path = format!("{path} {word}");
            page = self.0.sh(0, &format!("shimai {path} --help"));
            if !page.contains("Commands:") {
                break;
            }
        }
        assert!(!path.is_empty() && !page.contains("Commands:"), "the help does not lead to {command}");
        for flag in command.split(' ').filter(|word| word.starts_with("--")) {
            assert!(page.contains(flag), "the help of {path} lacks {flag}");
        }
        entry + &page
    }
}

#[test]
fn each_everyday_task_takes_at_most_two_commands_that_the_help_leads_to() {
    let mut admin = Administrator(Machines::new());
    let cluster = &admin.0;

    cluster.sh(0, "mkdir /srv/data; echo first >/srv/data/report");
    let create = "volume create data --from /srv/data --mount /srv/data --size 32M --fs ext4 --nodes alpha,bravo";
    admin.task(0, "existing directory", &[create]);
    cluster.sh(cluster.mounted(), "grep first /srv/data/report");

    cluster.sh(0, "qemu-img create -f qcow2 /srv/vm.qcow2 8M; qemu-io -c 'write -P 7 0 4M' /srv/vm.qcow2");
    admin.task(0, "disk image", &["volume create vm --from /srv/vm.qcow2 --nodes alpha,bravo"]);
    admin.task(2, "rename", &["volume rename vm guest"]);
    let socket = cluster.run_dir(0).join("guest.nbd");
    cluster.sh(0, "shimai volume move guest alpha");
    cluster.sh(0, &format!("qemu-img compare /srv/vm.qcow2 'nbd+unix:///guest?socket={}'", socket.display()));

    assert!(admin.task(0, "latency", &["bench guest --seconds 1"]).contains("p99"));

    admin.task(2, "pool", &["pool create fast --dir /srv/fast", "volume move-pool guest fast"]);
    cluster.sh(1, "ls /srv/fast/guest-*.img");

    let primary = cluster.mounted();
    cluster.sh(primary, "shimai snapshot create data monday; rm /srv/data/report");
    admin.task(primary, "single files", &["mount data@monday /srv/old"]);
    cluster.sh(primary, "cp /srv/old/report /srv/data/; shimai umount /srv/old; grep first /srv/data/report");

    let lists = admin.task(2, "space", &["volume list", "snapshot list"]);
    assert_eq!(lists.matches(" USED").count(), 2, "{lists}");

    for side in 0..3 {
        cluster.sh(side, "printf '#!/bin/sh\\ncat >>/srv/mail\\n' >/srv/sendmail; chmod 755 /srv/sendmail");
    }
    admin.task(2, "mail", &["alert create mail=ops@example.org options sendmail=/srv/sendmail", "alert test"]);
    cluster.sh(1, "grep 'To: ops@example.org' /srv/mail");

    cluster.sh(primary, "dd if=/dev/zero of=/srv/data/filler bs=1M || sync -f /srv/data");
    cluster.wait(2, "! shimai top -1");
    assert!(admin.task(2, "state of the cluster", &["status"]).contains("shimai volume grow data"));
    cluster.sh(primary, "rm /srv/data/filler");

    let nodes = admin.task(2, "upgrade", &["replace-daemon", "node list"]);
    assert!(nodes.matches(env!("CARGO_PKG_VERSION")).count() >= 3, "{nodes}");

    cluster.wait(2, "shimai wait --timeout 5");
    admin.0.replace(1..2);
    let cluster = &admin.0;
    cluster.wait(0, "shimai node list | grep -i 'bravo.*offline'");
    let token = admin.task(0, "replace a member", &["cluster token bravo"]);
    let token = token.split_whitespace().max_by_key(|word| word.len()).unwrap();
    // The new machine's link needs a moment.
    let member = token.split('/').nth(2).unwrap().replace(':', "/");
    cluster.wait(1, &format!("bash -c ': </dev/tcp/{member}'"));
    admin.task(1, "joins", &[&format!("cluster join {} <<EOF\n{token}\nEOF\n", cluster.network.address_options(1))]);
    // The pool's directory is no mount point, so the new machine does not take it for the pool by itself.
    cluster.wait(0, "shimai status | grep 'shimai pool create fast --dir /srv/fast'");
    cluster.sh(0, "shimai pool create fast --dir /srv/fast");
    cluster.wait(0, "shimai wait --timeout 5");
    cluster.sh(0, "shimai volume move data bravo");
    cluster.sh(1, "grep first /srv/data/report");

    for volume in ["data", "guest"] {
        admin.task(0, "delete a volume", &[&format!("volume delete {volume} --yes")]);
    }
    for side in 0..3 {
        admin.task(side, "deletes the cluster state", &["cluster destroy --force --confirm lab"]);
        cluster.sh(side, "! findmnt /srv/data && ! shimai cluster status && ! ls /srv/fast/*.img");
    }
}
