//! A set of node ids.

use std::ops::{BitAnd, BitOr, Sub};

use shimai_model::ids::NodeId;

/// A set of node ids, as a mask with one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeSet(pub(super) u32);

impl NodeSet {
    pub(super) const EMPTY: Self = Self(0);

    pub(super) fn of(node: NodeId) -> Self {
        Self(1 << node.index())
    }

    pub(super) fn contains(self, node: NodeId) -> bool {
        self.0 >> node.index() & 1 == 1
    }

    pub(super) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(super) fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(super) fn insert(&mut self, node: NodeId) {
        *self = *self | Self::of(node);
    }

    pub(super) fn remove(&mut self, node: NodeId) {
        *self = self.without(node);
    }

    pub(super) fn without(self, node: NodeId) -> Self {
        self - Self::of(node)
    }

    /// The ids in ascending order.
    pub(super) fn iter(mut self) -> impl Iterator<Item = NodeId> {
        std::iter::from_fn(move || {
            // An empty mask has 32 trailing zeros, which is no node id.
            let node = NodeId::new(self.0.trailing_zeros() as u8)?;
            self.remove(node);
            Some(node)
        })
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        nodes.into_iter().map(Self::of).fold(Self::EMPTY, BitOr::bitor)
    }
}

impl BitOr for NodeSet {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for NodeSet {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl Sub for NodeSet {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }
}
