//! Leaves the unchanged resources out of a transaction's configuration, so that the entry does not grow with their number.

use serde::{Deserialize, Serialize};

use crate::configuration::Service;

/// How many top-level resources at each end of the list a revision takes from the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeptServices {
    first: usize,
    last: usize,
}

impl KeptServices {
    /// Removes from both ends of `services` what equals `previous`. `None` if nothing does.
    pub(crate) fn remove(previous: &[Service], services: &mut Vec<Service>) -> Option<Self> {
        let first = previous.iter().zip(&*services).take_while(|(old, new)| old == new).count();
        services.drain(..first);
        let last =
            previous[first..].iter().rev().zip(services.iter().rev()).take_while(|(old, new)| old == new).count();
        services.truncate(services.len() - last);
        (first + last > 0).then_some(Self { first, last })
    }

    /// The whole list, of which [`remove`](Self::remove) has left `changed`. `None` if `previous` is too short to be its base.
    pub(crate) fn restore(self, previous: &[Service], changed: &[Service]) -> Option<Vec<Service>> {
        let (first, rest) = previous.split_at_checked(self.first)?;
        Some([first, changed, &rest[rest.len().checked_sub(self.last)?..]].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::{Meta, ServiceKind};

    fn services(ids: &str) -> Vec<Service> {
        let service = |id: char| Service { id: id.into(), meta: Meta::default(), kind: ServiceKind::Group(Vec::new()) };
        ids.chars().map(service).collect()
    }

    #[test]
    fn only_the_changed_part_is_left_and_the_whole_list_is_restored() {
        for (after, changed) in [("abc", ""), ("abcd", "d"), ("ac", ""), ("bc", ""), ("axyc", "xy"), ("abcbc", "bc")] {
            let previous = services("abc");
            let mut left = services(after);
            let kept = KeptServices::remove(&previous, &mut left).unwrap();
            assert_eq!(left, services(changed));
            assert_eq!(kept.restore(&previous, &left), Some(services(after)));
            assert_eq!(kept.restore(&services("a"), &left), None);
        }
    }
}
