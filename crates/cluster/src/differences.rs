//! What the cluster knows about volumes whose copies differ, as found by an online verify.
//!
//! Each node reports them in a transient node attribute. The timeline shows them, and a planned move of such a volume is refused.

use std::fmt;

use super::configuration::{Configuration, Role};
use super::effective;
use super::plan::{Place, Plan};
use super::status::{Moment, Status};

const PREFIX: &str = "#differences-";

/// The name of the node attribute for a resource.
#[must_use]
pub fn attribute(resource: &str) -> String {
    format!("{PREFIX}{resource}")
}

/// The resource that an attribute is about, if it is such an attribute.
pub(crate) fn resource_of(attribute: &str) -> Option<&str> {
    attribute.strip_prefix(PREFIX)
}

/// The value of the attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Notice {
    kib: u64,
    at: Moment,
}

impl Notice {
    /// `kib` KiB were found to differ at the time `at`.
    #[must_use]
    pub const fn new(kib: u64, at: Moment) -> Self {
        Self { kib, at }
    }

    /// How much differs.
    #[must_use]
    pub const fn kib(self) -> u64 {
        self.kib
    }

    pub(crate) const fn at(self) -> Moment {
        self.at
    }

    pub(crate) fn parse(value: &str) -> Option<Self> {
        let (kib, at) = value.split_once('@')?;
        Some(Self { kib: kib.parse().ok()?, at: Moment(at.parse().ok()?) })
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.kib, self.at.0)
    }
}

/// What the members report about a resource.
pub(crate) fn notices(status: &Status, resource: &str) -> impl Iterator<Item = Notice> {
    let name = attribute(resource);
    status
        .nodes
        .values()
        .filter(|node| node.is_member)
        .filter_map(move |node| Notice::parse(node.attributes.get(&name)?))
}

/// Why a plan should not be carried out unless forced: it moves a volume's Primary to a copy that differs.
#[must_use]
pub fn objection_to_move(configuration: &Configuration, status: &Status, plan: &Plan) -> Option<String> {
    effective::volumes(configuration).into_iter().find_map(|(service, resource)| {
        let kib = notices(status, &resource).map(Notice::kib).max()?;
        let fates = || plan.fates.iter().filter(|fate| fate.service.split(':').next() == Some(&service));
        let promoted = |place: &Place| place.nodes.first().filter(|_| place.role == Role::Promoted).cloned();
        let from = fates().find_map(|fate| promoted(&fate.before))?;
        let to = fates().find_map(|fate| promoted(&fate.after)).filter(|to| *to != from)?;
        Some(format!(
            "this would move {resource} from {from} to {to}, whose copy differs in {kib} KiB. See `shimai differences \
             {resource}` and repair it first, or repeat with --force"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notice_round_trips_and_other_text_is_no_notice() {
        let notice = Notice::new(12, Moment(1_700_000_000));
        assert_eq!(Notice::parse(&notice.to_string()), Some(notice));
        for text in ["", "12", "@", "12@", "x@1", "-1@1", "1@2@3"] {
            assert_eq!(Notice::parse(text), None, "{text}");
        }
    }
}
