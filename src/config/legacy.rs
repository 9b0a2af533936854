//! What `drbdadm` accepts although it has no effect or is out of range, so that existing files load unchanged.
//!
//! Each such statement leaves a [`Remark`] that `lint` prints. Options typed on the command line get no such leniency.

use super::error::{ConfigError, Place};
use super::lexer::TokenKind;
use super::number::{self, NumberError};
use super::options::{Kind, OptionSpec, Section};
use super::parse::Cursor;

/// Options of DRBD 8.3 that drbdadm 8.4 reads, with one value, and drops in any section.
const OBSOLETE: [&str; 4] = ["delay-probe-volume", "delay-probe-interval", "throttle-threshold", "hold-off-threshold"];

/// Numeric options whose range drbdadm 8.4 does not check.
const UNCHECKED: [(Section, &str); 7] = [
    (Section::Disk, "al-extents"),
    (Section::Disk, "disk-timeout"),
    (Section::Disk, "max-bio-bvecs"),
    (Section::Disk, "rs-discard-granularity"),
    (Section::Net, "ping-timeout"),
    (Section::Net, "socket-check-timeout"),
    (Section::Net, "unplug-watermark"),
];

/// What LINSTOR writes as the disk of every volume of a peer.
pub(super) const PLACEHOLDER_DISK: &str = "/dev/drbd/this/is/not/used";

/// A statement that was accepted but is not applied as written.
#[derive(Clone, Debug)]
pub(super) struct Remark {
    /// The resource it stands in; `None` outside of any.
    pub(super) resource: Option<String>,
    pub(super) place: Place,
    pub(super) message: String,
}

/// The limit that replaces `value`, if that is out of range for an option whose range drbdadm does not check.
pub(super) fn clamped(spec: &OptionSpec, value: &str) -> Option<u64> {
    let Kind::Number { unit, min, max } = spec.kind else { return None };
    if !UNCHECKED.contains(&(spec.section, spec.name)) {
        return None;
    }
    match number::parse(value, unit) {
        Ok(number) => Some(number.clamp(min, max)).filter(|limit| *limit != number),
        Err(NumberError::Overflow) => Some(max),
        Err(NumberError::Malformed) => None,
    }
}

impl Cursor {
    pub(super) fn remark(&mut self, place: &Place, message: String) {
        self.remarks.push(Remark { resource: None, place: place.clone(), message });
    }

    /// Whether this is a secret that only drbdadm 8.4 accepts, in a file that it can read. It refuses any file with `node-id`.
    pub(super) fn is_long_secret_of_drbd_8(&self, spec: &OptionSpec, value: &str) -> bool {
        spec.name == "shared-secret" && number::check(spec, value).is_err() && !self.has_keyword("node-id")
    }

    /// Reads the rest of an obsolete option. False if `word` is not one.
    pub(super) fn obsolete_option(&mut self, word: &str, place: &Place) -> Result<bool, ConfigError> {
        if !OBSOLETE.contains(&word) {
            return Ok(false);
        }
        self.word(&format!("the value of {word}"))?;
        self.sign(';')?;
        self.remark(place, format!("{word} is obsolete and is ignored"));
        Ok(true)
    }

    /// Reads the rest of a statement that belongs to a resource and stands in `common`. False if `word` is not one.
    pub(super) fn resource_statement_in_common(&mut self, word: &str, place: &Place) -> Result<bool, ConfigError> {
        match word {
            "connection" => drop(self.connection(place.clone())?),
            "connection-mesh" => drop(self.mesh(place.clone())?),
            "template-file" | "ignore-on" => {
                self.word("a name")?;
                self.sign(';')?;
            }
            _ if self.volume_item(&mut Vec::new(), word, place)? => {}
            _ => return Ok(false),
        }
        self.remark(place, format!("{word} is ignored in common; move it into the resource"));
        Ok(true)
    }

    /// Whether the file ends here. drbdadm accepts that in place of the last brace of a resource.
    pub(super) fn ends_without_brace(&mut self) -> bool {
        let is_end = self.peek() == &TokenKind::End;
        if is_end {
            let message = "the resource has no closing brace; check that the file was not cut short";
            self.remark(&self.place(), message.to_owned());
        }
        is_end
    }
}
