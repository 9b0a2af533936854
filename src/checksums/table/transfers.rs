//! The table's own disk operations.

use std::collections::VecDeque;
use std::ops::Range;

use slab::Slab;

use crate::interface::{Io, IoId};

#[derive(Clone, Debug)]
pub(super) enum Purpose {
    LoadPage(u64),
    WritePages(Range<u64>),
    WriteMapPage,
    AuditRegion(u64),
    CopyRegion,
}

#[derive(Debug)]
struct Transfer {
    purpose: Purpose,
    /// The same write at the place to which the table moves. It follows the first.
    second: Option<Io>,
    is_at_old_place: bool,
}

#[derive(Debug, Default)]
pub(super) struct Transfers {
    running: Slab<Transfer>,
    unsent: VecDeque<(IoId, Io)>,
}

impl Transfers {
    pub(super) fn start(&mut self, purpose: Purpose, first: Io, second: Option<Io>) {
        let key = self.running.insert(Transfer { purpose, second, is_at_old_place: false });
        self.unsent.push_back((IoId::Table(key), first));
    }

    #[inline]
    pub(super) fn take_io(&mut self) -> Option<(IoId, Io)> {
        self.unsent.pop_front()
    }

    #[inline]
    pub(super) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.running.is_empty()
    }

    pub(super) fn is_read(&self, key: usize) -> bool {
        matches!(self.running[key].purpose, Purpose::LoadPage(_) | Purpose::AuditRegion(_))
    }

    /// Returns the purpose of a transfer that has ended, or starts its second write.
    pub(super) fn on_completed(&mut self, key: usize) -> Option<Purpose> {
        let Some(second) = self.running[key].second.take() else { return Some(self.running.remove(key).purpose) };
        self.unsent.push_back((IoId::Table(key), second));
        None
    }

    pub(super) fn pages_being_written(&self) -> impl Iterator<Item = u64> {
        self.running.iter().flat_map(|(_, transfer)| match &transfer.purpose {
            Purpose::WritePages(pages) => pages.clone(),
            _ => 0..0,
        })
    }

    /// Records that later transfers use only the table's new place.
    pub(super) fn leave_old_place(&mut self) {
        self.running.iter_mut().for_each(|(_, transfer)| transfer.is_at_old_place = true);
    }

    pub(super) fn use_old_place(&self) -> bool {
        self.running.iter().any(|(_, transfer)| transfer.is_at_old_place)
    }
}
