//! The two sets of replication rules, and the seam between them and the shared code.
//!
//! | File | Subject |
//! |---|---|
//! | `route` | Passes each command, packet and step that the sets handle differently to one of them |
//! | `questions`, `in_sync`, `witnesses` | What shared code may ask about the rules, and about the copies under them |
//! | `pair`, `multi_copy` | The two sets |
//!
//! Invariants: the rules of a resource never change. Only this folder matches on them. Each set matches commands and
//! packets exhaustively, so none reaches the code of the other set by default.

mod in_sync;
pub(super) mod multi_copy;
mod packet_groups;
pub(super) mod pair;
pub(crate) mod path_change;
mod questions;
mod route;
mod witnesses;

pub(super) use self::multi_copy::copy_reads;
use self::multi_copy::state::MultiCopyState;
use self::pair::PairState;
pub(super) use self::witnesses::has_other_good_copy;

/// The rules under which a resource replicates, with their state.
#[derive(Debug)]
pub(super) enum Rules {
    Pair(PairState),
    MultiCopy(Box<MultiCopyState>),
}

/// The state of one set, for work that `route` has passed to it or that it has started itself. Any other call panics.
impl Rules {
    #[inline]
    pub(super) fn pair(&self) -> &PairState {
        match self {
            Self::Pair(pair) => pair,
            Self::MultiCopy(_) => unreachable!("work of the other set of rules"),
        }
    }

    #[inline]
    pub(super) fn pair_mut(&mut self) -> &mut PairState {
        match self {
            Self::Pair(pair) => pair,
            Self::MultiCopy(_) => unreachable!("work of the other set of rules"),
        }
    }

    #[inline]
    fn copies(&self) -> &MultiCopyState {
        match self {
            Self::MultiCopy(copies) => copies,
            Self::Pair(_) => unreachable!("work of the other set of rules"),
        }
    }

    #[inline]
    fn copies_mut(&mut self) -> &mut MultiCopyState {
        match self {
            Self::MultiCopy(copies) => copies,
            Self::Pair(_) => unreachable!("work of the other set of rules"),
        }
    }
}
