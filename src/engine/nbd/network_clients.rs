//! The rules for clients of the network ports that do not depend on the daemon's options.
//!
//! Invariant: a volume that has an export is never served to a network client without a verified certificate.

use rustls::pki_types::CertificateDer;
use shimai_nbd::{Export, ExportLookup};

use super::access::{FilteredExports, Origin};
use super::registry::ClientRegistry;

/// Whether a client must not open any data of the resource, because its port has not authenticated it as an export would.
pub(super) fn lacks_certificate(
    origin: Origin,
    certificate: Option<&CertificateDer<'_>>,
    registry: &ClientRegistry,
) -> bool {
    origin == Origin::Network && certificate.is_none() && registry.needs_certificate()
}

/// The exports that a client's port offers to it.
pub(crate) struct OfferedExports<'a> {
    pub(crate) permitted: FilteredExports<'a>,
    /// Whether the client may be on another machine.
    pub(crate) is_remote: bool,
}

impl OfferedExports<'_> {
    fn is_withheld(&self) -> bool {
        lacks_certificate(self.permitted.origin, self.permitted.certificate, self.permitted.exports.registry)
    }

    fn refuse_if_withheld(&self, mut export: Export) -> Export {
        if self.is_withheld() {
            let volume = &self.permitted.exports.settings.name;
            export.refusal = Some(format!(
                "{volume} has an export, so this port serves it only to clients with a verified certificate; run `shimai volume export {volume}` for this client too"
            ));
        }
        export
    }
}

impl ExportLookup for OfferedExports<'_> {
    fn exports(&self) -> Vec<Export> {
        if self.is_withheld() { Vec::new() } else { self.permitted.exports() }
    }

    fn find(&self, name: &str) -> Option<Export> {
        self.permitted.find(name).map(|export| self.refuse_if_withheld(export))
    }

    fn find_for_client(&self, name: &str, client: Option<&str>) -> Option<Export> {
        self.permitted.find_for_client(name, client).map(|export| self.refuse_if_withheld(export))
    }

    fn is_undecided(&self, name: &str) -> bool {
        self.permitted.is_undecided(name)
    }

    /// A client on another machine can outlive a power loss of all copies, and reconnect without its application noticing.
    fn expects_reconnects(&self) -> bool {
        self.is_remote || self.permitted.expects_reconnects()
    }
}
