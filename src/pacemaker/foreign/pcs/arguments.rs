//! Separates the options of a pcs command from its words. Options may stand anywhere.

use shimai_cluster::configuration::score::Score;

/// Options that take a value, in any version of pcs.
const WITH_VALUE: [&str; 42] = [
    "-f",
    "-p",
    "-u",
    "--addr0",
    "--addr1",
    "--after",
    "--auto_tie_breaker",
    "--before",
    "--booth-conf",
    "--booth-key",
    "--cluster_conf",
    "--consensus",
    "--corosync_conf",
    "--device",
    "--encryption",
    "--fail_recv_const",
    "--from",
    "--group",
    "--join",
    "--last_man_standing",
    "--last_man_standing_window",
    "--mcast0",
    "--mcast1",
    "--mcastport0",
    "--mcastport1",
    "--miss_count_const",
    "--name",
    "--netmtu",
    "--node",
    "--output-format",
    "--request-timeout",
    "--rrpmode",
    "--to",
    "--token",
    "--token_coefficient",
    "--transport",
    "--ttl0",
    "--ttl1",
    "--wait_for_all",
    "--watchdog",
    "--bcast0",
    "--bcast1",
];

/// Options without a value, or with one only after `=`.
const FLAGS: [&str; 36] = [
    "--agent-validation",
    "--all",
    "--async",
    "--autocorrect",
    "--autodelete",
    "--brief",
    "--broadcast0",
    "--broadcast1",
    "--config",
    "--debug",
    "--disabled",
    "--enable",
    "--expired",
    "--force",
    "--full",
    "--future",
    "--ipv6",
    "--local",
    "--master",
    "--monitor",
    "--no-cluster-uuid",
    "--no-default-ops",
    "--no-expire-check",
    "--no-keys-sync",
    "--no-strict",
    "--no-watchdog-validation",
    "--off",
    "--overwrite",
    "--promoted",
    "--safe",
    "--skip-offline",
    "--start",
    "--strict",
    "--wait",
    "--yes",
    "--clone",
];

pub(super) struct PcsArguments<'a> {
    /// The words without options. `--clone` and `--master` of `resource create` stay, because their position matters.
    pub(super) words: Vec<&'a str>,
    options: Vec<(&'a str, &'a str)>,
}

impl<'a> PcsArguments<'a> {
    pub(super) fn parse(all: &[&'a str]) -> Self {
        let mut words = Vec::new();
        let mut options = Vec::new();
        let mut rest = all.iter().copied();
        while let Some(word) = rest.next() {
            let is_score = word.trim_start_matches('-').parse::<Score>().is_ok();
            let (name, value) = word.split_once('=').map_or((word, None), |(name, value)| (name, Some(value)));
            // pcs accepts any unique prefix of a long option.
            let mut longer =
                WITH_VALUE.into_iter().chain(FLAGS).filter(|known| name.len() > 3 && known.starts_with(name));
            let name = longer.next().filter(|_| longer.next().is_none()).unwrap_or(name);
            match name {
                "--" => {}
                // With `--future`, pcs 0.11 takes these options of `resource create` as keywords.
                "group" | "before" | "after"
                    if words.get(1) == Some(&"create") && words.len() > 3 && value.is_none() =>
                {
                    let name = ["--group", "--before", "--after"].into_iter().find(|option| option.ends_with(name));
                    options.extend(name.zip(rest.next()));
                }
                _ if !word.starts_with('-') || is_score || word.eq_ignore_ascii_case("-inf") => words.push(word),
                "--clone" | "--master" | "--cloneopt" if words.get(1) == Some(&"create") => {
                    words.push(if name == "--master" { "--master" } else { "clone" });
                    words.extend(value);
                }
                _ if WITH_VALUE.contains(&name) => {
                    options.push((name, value.or_else(|| rest.next()).unwrap_or_default()))
                }
                _ if word.starts_with("-f") => options.push(("-f", &word[2..])),
                _ => options.push((name, "")),
            }
        }
        Self { words, options }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.value(name).is_some()
    }

    pub(super) fn value(&self, name: &str) -> Option<&'a str> {
        self.options.iter().rfind(|(known, _)| *known == name).map(|(_, value)| *value)
    }

    /// The options that no version of pcs has.
    pub(super) fn unknown(&self) -> impl Iterator<Item = &'a str> {
        self.options.iter().map(|(name, _)| *name).filter(|name| !WITH_VALUE.contains(name) && !FLAGS.contains(name))
    }

    /// `--before ID` or `--after ID`, if one is given.
    pub(super) fn position(&self) -> Vec<String> {
        let given = ["--before", "--after"].into_iter().find_map(|name| Some([name, self.value(name)?]));
        given.into_iter().flatten().map(str::to_owned).collect()
    }
}
