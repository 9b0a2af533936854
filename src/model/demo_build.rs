//! The error for a part of the product that the build of `cargo demo` lacks.

use std::fmt;

/// A part that needs the Cargo feature `full`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotInDemoBuild {
    /// Encrypted backups.
    Encryption,
    /// Virtual IPs, and the network of `demo --cluster`.
    Netlink,
    /// Backups in a bucket.
    S3,
    /// Services that are systemd units.
    Systemd,
    /// The option `--xpath` of `cibadmin`.
    XPath,
    /// Compressed qcow2 images.
    Deflate,
}

impl fmt::Display for NotInDemoBuild {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let library = match self {
            Self::Encryption => "age",
            Self::Netlink => "netlink",
            Self::S3 => "S3",
            Self::Systemd => "systemd",
            Self::XPath => "XPath",
            Self::Deflate => "deflate",
        };
        write!(
            f,
            "this shimai was built for the demo, without support for {library}; install it with `cargo install --locked --path .`"
        )
    }
}

impl core::error::Error for NotInDemoBuild {}
