//! Parses, resolves and prints DRBD's configuration language (`.res` files).
//!
//! Text is split into tokens (`lexer`) and parsed into a syntax tree with positions (`syntax`, `parse`). The tree is
//! validated as a whole (`check`), and resolved to plain values for one node (`resolve`, `value`). `options::TABLE`
//! defines every option for the parser, the range errors, the dump, lint and the sample file. The syntax of DRBD 8.4
//! and 9 is accepted as one language.
//!
//! Invariants: every loaded value is within its option's limits. Dumping a parsed dump gives the same text. No input
//! makes the parser panic.
//!
//! The caller supplies file access ([`Files`]) and this host's addresses. This module applies no changes.

mod check;
mod checksums;
mod copies;
mod dump;
mod dump_xml;
mod error;
mod explicit;
mod files;
mod legacy;
mod lexer;
mod lint;
mod merged_options;
mod number;
mod open_links;
pub mod options;
mod overrides;
mod parse;
mod parse_connection;
mod parse_host;
mod parse_resource;
mod resolve;
mod sample;
pub mod syntax;
#[cfg(test)]
mod tests;
mod value;

use core::net::IpAddr;

pub use checksums::ChecksumConfig;
pub use copies::{CopySetError, MULTI_COPY_PEERS_MAX, Rules};
pub use error::{ConfigError, ConfigErrorKind, Place, ResolveError};
pub use files::{Files, MemoryFiles, Unreadable, default_file};
pub use lint::copies::is_ignored_by_copies;
pub use lint::foreign::lint_foreign;
pub use lint::{Lint, SupportedLimits};
pub use number::sectors;
pub use overrides::{OptionOverride, check_override};
pub use syntax::{Document, ResourceConfig};
pub use value::*;

/// A loaded configuration.
#[derive(Clone, Debug)]
pub struct Config {
    main_file: String,
    document: Document,
    remarks: Vec<legacy::Remark>,
    /// Addresses of this machine.
    addresses: Vec<IpAddr>,
}

impl Config {
    /// Loads `main_file` and its includes. On failure, the list has at least one error.
    pub fn load(main_file: &str, files: &dyn Files) -> Result<Self, Vec<ConfigError>> {
        let (document, remarks, mut errors) = parse::document(main_file, files);
        if errors.is_empty() {
            errors = check::document(&document);
        }
        if !errors.is_empty() {
            return Err(errors);
        }
        Ok(Self { main_file: main_file.to_owned(), document, remarks, addresses: Vec::new() })
    }

    /// Sets this machine's addresses, which identify its `floating` host section.
    #[must_use]
    pub fn at(self, addresses: Vec<IpAddr>) -> Self {
        Self { addresses, ..self }
    }

    /// Adds the resources of `other`, in place of those with the same names.
    pub fn add_resources(&mut self, other: Self) {
        self.document.resources.retain(|resource| other.lookup(&resource.name).is_none());
        self.document.resources.extend(other.document.resources);
    }

    /// The file it was loaded from.
    #[must_use]
    pub fn main_file(&self) -> &str {
        &self.main_file
    }

    /// Returns the syntax tree, before inheritance and defaults.
    #[must_use]
    pub fn document(&self) -> &Document {
        &self.document
    }

    /// The resources as they were written, in the order of the files.
    #[must_use]
    pub fn resources(&self) -> &[ResourceConfig] {
        &self.document.resources
    }

    /// A resource by name.
    #[must_use]
    pub fn lookup(&self, name: &str) -> Option<&ResourceConfig> {
        self.document.resources.iter().find(|resource| resource.name == name)
    }

    /// Resolves resource `name` for `node` (the output of `uname -n`), or for the floating host at [this machine's
    /// addresses](Self::at).
    pub fn resolve(&self, name: &str, node: &str) -> Result<Resource, ResolveError> {
        resolve::resource(&self.document, name, node, &self.addresses)
    }

    /// Returns the copy set of a multi-copy resource, or a message that says why it cannot run.
    pub fn copy_set(&self, name: &str) -> Result<shimai_model::copies::CopySet, CopySetError> {
        copies::copy_set(&self.document, name)
    }

    /// Prints the configuration as `drbdadm dump` would on `node`. The output parses back to the same configuration.
    #[must_use]
    pub fn dump(&self, node: &str) -> String {
        dump::document(&self.document, &self.main_file, |resource| {
            let is_ignored = matches!(self.resolve(&resource.name, node), Err(ResolveError::NotForThisNode { .. }));
            let is_stacked = resource.hosts.iter().any(|host| matches!(host.kind, syntax::HostKind::Stacked(_)));
            let ignored = if is_ignored { "ignored" } else { "not ignored" };
            let stacked = if is_stacked { "stacked" } else { "not stacked" };
            let Place { file, line, .. } = &resource.place;
            // A name may hold anything but control characters, so it cannot end the comment.
            let name = dump::quoted_name(&resource.name);
            format!("# resource {name} on {node}: {ignored}, {stacked}\n# defined at {file}:{line}\n")
        })
    }

    /// The configuration as XML, as `drbdadm dump-xml` prints it.
    #[must_use]
    pub fn dump_xml(&self) -> String {
        dump_xml::document(&self.document, &self.main_file)
    }

    /// One resource as XML, as `node` sees it; `None` if there is none of that name.
    #[must_use]
    pub fn dump_xml_of(&self, name: &str, node: &str) -> Option<String> {
        self.lookup(name).map(|resource| dump_xml::resource(&self.document, resource, node))
    }

    /// Reports settings that have no effect, are unsupported or are probably unintended, in all resources or in `only`.
    #[must_use]
    pub fn lint(&self, only: Option<&str>, served: &SupportedLimits) -> Vec<Lint> {
        lint::document(&self.document, &self.remarks, only, served)
    }

    /// Every name of a host, with each address that a resource gives it.
    #[must_use]
    pub fn hosts(&self) -> Vec<(String, IpAddr)> {
        let mut found = Vec::new();
        for host in self.document.resources.iter().flat_map(|resource| &resource.hosts) {
            let address = host.address.as_ref().and_then(|address| address.value.ip());
            if let (syntax::HostKind::On(names), Some(address)) = (&host.kind, address) {
                found.extend(names.iter().map(|name| (name.clone(), address)));
            }
        }
        found
    }

    /// A commented configuration with every option and its default.
    #[must_use]
    pub fn sample_file() -> String {
        sample::file()
    }
}
