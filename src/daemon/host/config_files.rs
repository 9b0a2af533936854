//! Loads the configuration files from disk.

use std::path::Path;

use shimai_config::{Config, ConfigError, Files, Unreadable, default_file};
use shimai_io::files;

use super::error::RequestError;

/// The maximum number of configuration errors in one message.
const ERRORS_SHOWN_MAX: usize = 5;

struct DiskFiles {
    /// Converts the stored bytes of a file to the current format.
    migrate: fn(Vec<u8>) -> Vec<u8>,
}

impl Files for DiskFiles {
    fn read(&self, path: &str) -> Result<Vec<u8>, Unreadable> {
        let stored = files::read(path).inspect_err(shimai_io::shortage::record_error);
        stored.map(self.migrate).map_err(|error| Unreadable(error.to_string()))
    }

    fn glob(&self, pattern: &str) -> Vec<String> {
        files::glob(pattern)
    }

    fn canonical(&self, path: &str) -> String {
        files::canonical(path)
    }
}

/// Whether the file that [`load`] would read may exist.
pub(crate) fn may_exist(path: Option<&Path>) -> bool {
    files::may_exist(path.unwrap_or_else(|| Path::new(default_file(|path| files::may_exist(Path::new(path))))))
}

/// Reads the configuration from `path`, or else from the first of DRBD's default files that exists.
pub(crate) fn load(path: Option<&Path>) -> Result<Config, RequestError> {
    let path = match path {
        Some(path) => path.to_string_lossy().into_owned(),
        None => default_file(|path| files::may_exist(Path::new(path))).to_owned(),
    };
    load_from(&path, &DiskFiles { migrate: std::convert::identity })
}

/// Reads the definition of a catalog volume.
pub(crate) fn load_definition(path: &Path) -> Result<Config, RequestError> {
    load_from(&path.to_string_lossy(), &DiskFiles { migrate: without_resync_snapshot })
}

/// Removes the command `volume resync-snapshot`, which release 0.2.0 stores at the start of both resync handlers. That command does
/// not exist, and a failed handler would keep the resync from starting. The operator's own commands follow it, and stay.
fn without_resync_snapshot(stored: Vec<u8>) -> Vec<u8> {
    let Ok(text) = str::from_utf8(&stored) else { return stored };
    let mut migrated = String::new();
    for line in text.split_inclusive('\n') {
        if let Some((start, handler)) = line.split_once("-resync-target \"'")
            && let Some((_, arguments)) = handler.split_once("' volume resync-snapshot ")
        {
            migrated.extend(arguments.split_once("; ").map(|(_, own)| format!("{start}-resync-target \"{own}")));
        } else {
            migrated.push_str(line);
        }
    }
    migrated.into_bytes()
}

fn load_from(path: &str, files: &DiskFiles) -> Result<Config, RequestError> {
    Config::load(path, files).map_err(|errors| {
        let mut messages: Vec<String> = errors.iter().take(ERRORS_SHOWN_MAX).map(ToString::to_string).collect();
        if errors.len() > ERRORS_SHOWN_MAX {
            messages.push(format!("and {} more", errors.len() - ERRORS_SHOWN_MAX));
        }
        let message = messages.join("\n");
        if errors.iter().any(ConfigError::is_unreadable_configuration) {
            return RequestError::NoConfiguration { message };
        }
        RequestError::Configuration { message }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_resync_snapshot_command_is_dropped_and_the_operators_commands_stay() {
        for (stored, expected) in [
            (r#"before-resync-target "'/usr/bin/shimai' volume resync-snapshot begin a";"#, ""),
            (r#"after-resync-target "'/usr/bin/shimai' volume resync-snapshot end a";"#, ""),
            (
                r#"before-resync-target "'/my bin/shimai' volume resync-snapshot begin a || exit; one; two";"#,
                r#"before-resync-target "one; two";"#,
            ),
            (
                r#"after-resync-target "'/usr/bin/shimai' volume resync-snapshot end a; one";"#,
                r#"after-resync-target "one";"#,
            ),
            (r#"after-resync-target "'/my bin/one' a; two";"#, r#"after-resync-target "'/my bin/one' a; two";"#),
        ] {
            let migrated = without_resync_snapshot(format!("handlers {{\n{stored}\n}}\n").into_bytes());
            assert_eq!(String::from_utf8(migrated).unwrap().replace('\n', ""), format!("handlers {{{expected}}}"));
        }
    }
}
