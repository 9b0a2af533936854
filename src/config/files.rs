//! File access for the configuration parser, supplied by the caller.

use std::collections::BTreeMap;

use shimai_model::wildcard;

/// The parser's file access. Paths are strings because a configuration names its files in text.
pub trait Files {
    /// The bytes of a file.
    fn read(&self, path: &str) -> Result<Vec<u8>, Unreadable>;
    /// Paths that match a shell pattern, sorted. A pattern without `*`, `?` or `[` matches itself if the file exists.
    fn glob(&self, pattern: &str) -> Vec<String>;
    /// Returns the canonical path of a file, so that each file is included only once.
    fn canonical(&self, path: &str) -> String;
}

/// The default configuration files: those of DRBD's tools in their search order, then that of shimai's package.
const DEFAULT_FILES: [&str; 7] = [
    "/etc/drbd-90.conf",
    "/etc/drbd-84.conf",
    "/etc/drbd-83.conf",
    "/etc/drbd-82.conf",
    "/etc/drbd-08.conf",
    DEFAULT_FILE,
    "/etc/shimai.conf",
];
/// The file reported as missing if none of `DEFAULT_FILES` exists.
const DEFAULT_FILE: &str = "/etc/drbd.conf";

/// Returns the default configuration file: the first candidate that exists.
pub fn default_file(exists: impl Fn(&str) -> bool) -> &'static str {
    DEFAULT_FILES.into_iter().find(|path| exists(path)).unwrap_or(DEFAULT_FILE)
}

/// The error message for a file that could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Unreadable(pub String);

/// Files in memory: for tests, and for text that comes from elsewhere (standard input, the admin socket).
#[derive(Clone, Debug, Default)]
pub struct MemoryFiles(pub BTreeMap<String, Vec<u8>>);

impl MemoryFiles {
    /// Creates a set that contains one file.
    #[must_use]
    pub fn single(path: &str, text: impl Into<Vec<u8>>) -> Self {
        Self(BTreeMap::from([(path.to_owned(), text.into())]))
    }
}

impl Files for MemoryFiles {
    fn read(&self, path: &str) -> Result<Vec<u8>, Unreadable> {
        self.0.get(path).cloned().ok_or_else(|| Unreadable("No such file".to_owned()))
    }

    fn glob(&self, pattern: &str) -> Vec<String> {
        self.0.keys().filter(|path| wildcard::matches(pattern, path)).cloned().collect()
    }

    fn canonical(&self, path: &str) -> String {
        path.to_owned()
    }
}
