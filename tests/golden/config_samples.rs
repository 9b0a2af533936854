//! Loads the sample configuration files and reduces dumps to comparable statements.

use std::path::{Path, PathBuf};

use shimai::config::{Config, Files, Unreadable};

/// Options that drbdadm parses but does not dump: some of its own, those removed in 9, and those that 8.4 drops for
/// other hosts.
const IGNORED_OPTIONS: [&str; 6] = [
    "udev-always-use-vnr",
    "cmd-timeout-short",
    "cmd-timeout-medium",
    "cmd-timeout-long",
    "become-primary-on",
    "resync-after",
];

/// A node name that no file uses, so that drbdadm does not check this machine's addresses.
pub(crate) const NODE: &str = "stranger";

pub(crate) struct Disk;

impl Files for Disk {
    fn read(&self, path: &str) -> Result<Vec<u8>, Unreadable> {
        std::fs::read(path).map_err(|error| Unreadable(error.to_string()))
    }

    /// Supports only a single `*` in the last path component, which is enough for these tests.
    fn glob(&self, pattern: &str) -> Vec<String> {
        let (dir, name) = pattern.rsplit_once('/').expect("the tests use full paths");
        let Some((before, after)) = name.split_once('*') else {
            return Path::new(pattern).exists().then(|| pattern.to_owned()).into_iter().collect();
        };
        let mut found: Vec<String> = std::fs::read_dir(dir)
            .map(|entries| entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect())
            .unwrap_or_default();
        found.retain(|name| name.starts_with(before) && name.ends_with(after));
        found.sort();
        found.into_iter().map(|name| format!("{dir}/{name}")).collect()
    }

    fn canonical(&self, path: &str) -> String {
        std::fs::canonicalize(path).map_or_else(|_| path.to_owned(), |path| path.to_string_lossy().into_owned())
    }
}

pub(crate) fn data() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden/data/config")
}

/// Returns the sample files of `kind`, each with the DRBD version that drbdadm should assume.
pub(crate) fn files(kind: &str) -> Vec<(PathBuf, &'static str)> {
    let mut found = Vec::new();
    for (generation, version) in [("8", "8.4.11"), ("9", "9.2.0")] {
        let dir = data().join(kind).join(generation);
        let entries = std::fs::read_dir(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("the directory is readable").path()).collect();
        paths.retain(|path| path.extension().is_some_and(|extension| extension == "res"));
        paths.sort();
        found.extend(paths.into_iter().map(|path| (path, version)));
    }
    found
}

pub(crate) fn load(path: &Path) -> Result<Config, String> {
    Config::load(&path.to_string_lossy(), &Disk).map_err(|errors| {
        let dir = format!("{}/", path.parent().expect("the file has a parent directory").display());
        errors.iter().map(|error| error.to_string().replace(&dir, "")).collect::<Vec<_>>().join("\n")
    })
}

/// Normalizes a dump to one statement or brace per line, without comments, and without node ids unless `with_ids`.
pub(crate) fn normalized_statements(dump: &str, with_ids: bool) -> Vec<String> {
    let lines = dump.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let is_significant = |tokens: &Vec<&str>| {
        tokens.first().is_some_and(|first| {
            let name = first.trim_end_matches(';');
            !first.starts_with('#') && !IGNORED_OPTIONS.contains(&name) && (with_ids || name != "node-id")
        })
    };
    let kept: Vec<String> = lines.filter(is_significant).map(|tokens| tokens.join(" ")).collect();
    // Drop sections that contain only ignored lines.
    let mut statements: Vec<String> = Vec::new();
    for line in kept {
        let is_empty = |last: &String| ["startup {", "global {", "disk {"].contains(&last.as_str());
        let closes_nothing = line == "}" && statements.last().is_some_and(is_empty);
        if closes_nothing {
            statements.pop();
            continue;
        }
        if let Some(head) = statements.iter().rposition(|earlier| line == "}" && earlier == "disk {") {
            let options = &mut statements[head + 1..];
            if !options.iter().any(|option| option.contains(['{', '}'])) {
                options.sort();
            }
        }
        statements.push(line);
    }
    statements
}
