//! The rule for the names of pools, volumes, snapshots and schedules.

use shimai_model::Error;

/// The longest name, as of a DNS label. The name of a file or logical volume has only its beginning, and a disk id.
const NAME_BYTES_MAX: usize = 63;

/// Checks the name of a new `what`, such as a `volume`. Names become parts of paths, NBD export names and commands.
///
/// # Errors
/// The name is not allowed.
pub fn check_name(what: &str, name: &str) -> Result<(), Error> {
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.len() <= NAME_BYTES_MAX
        && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-'));
    if name == "all" {
        return Err(Error::usage(format!("invalid {what} name \"all\": commands use that word for every resource")));
    }
    if is_valid {
        return Ok(());
    }
    let shown: String = name.chars().take(2 * NAME_BYTES_MAX).collect();
    Err(Error::usage(format!(
        "invalid {what} name {shown:?}: use up to {NAME_BYTES_MAX} letters, digits, _ and -, starting with a letter"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_must_be_safe_in_paths_exports_and_commands() {
        for name in ["a", "Data_1-b", &"x".repeat(63)] {
            assert_eq!(check_name("volume", name), Ok(()));
        }
        for name in
            ["", "all", "1a", "-a", "_a", "a/b", "../a", "a.b", "a@b", "a b", "a\n", "a\"", "é", &"x".repeat(64)]
        {
            assert!(check_name("volume", name).is_err_and(|error| error.exit_code() == 1), "{name:?}");
        }
    }
}
