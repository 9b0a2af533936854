//! Typed indices and keys, and the containers that accept only them.
//!
//! Events, actions and public methods use plain `usize`. They are converted where they enter or leave the resource.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{Index, IndexMut};

use shimai_model::copies::HOSTS_MAX;
use shimai_model::ids::Ticket;
use slab::Slab;

/// The most peers of a multi-copy resource, and the length of every array that is indexed by [`PeerIndex`].
pub(super) const PEER_SLOTS: usize = HOSTS_MAX - 1;

/// A position in one kind of container.
pub(super) trait Key: Copy {
    fn new(position: usize) -> Self;
    fn position(self) -> usize;
}

/// Defines a newtype that implements [`Key`].
macro_rules! key {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) struct $name(pub(crate) usize);

        impl $crate::index::Key for $name {
            #[inline]
            fn new(position: usize) -> Self {
                Self(position)
            }

            #[inline]
            fn position(self) -> usize {
                self.0
            }
        }
    };
}
pub(super) use key;

key! {
    /// The position of a volume in the resource's settings. It is not the volume's number.
    VolumeIndex
}
key! {
    /// The position of a peer in the resource's settings. It is not the peer's node id.
    PeerIndex
}
key! {
    /// A piece of an application write. It is also the write's block id on the wire.
    WriteKey
}
key! {
    /// An application write request, which has one or more pieces.
    WriteRequestKey
}
key! {
    /// An application read.
    ReadKey
}
key! {
    /// A piece of an application read. It is also the piece's block id on the wire.
    ReadPieceKey
}
key! {
    /// An application flush, among those of its volume.
    FlushKey
}
key! {
    /// A write received from a peer.
    PeerWriteKey
}

impl Key for Ticket {
    #[inline]
    fn new(position: usize) -> Self {
        Self(position as u64)
    }

    #[inline]
    fn position(self) -> usize {
        self.0 as usize
    }
}

impl fmt::Display for VolumeIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for PeerIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl VolumeIndex {
    /// The volume that stands for the whole resource in packets and states that belong to the connection.
    pub(super) const FIRST: Self = Self(0);
}

impl<T> Index<PeerIndex> for [T; PEER_SLOTS] {
    type Output = T;

    #[inline]
    fn index(&self, peer: PeerIndex) -> &T {
        &self.as_slice()[peer.0]
    }
}

impl<T> IndexMut<PeerIndex> for [T; PEER_SLOTS] {
    #[inline]
    fn index_mut(&mut self, peer: PeerIndex) -> &mut T {
        &mut self.as_mut_slice()[peer.0]
    }
}

/// A vector that is indexed by `K`. No element is ever removed, so an index stays valid.
#[derive(Clone, Debug)]
pub(super) struct IndexVec<K, T>(Vec<T>, PhantomData<K>);

impl<K: Key, T> IndexVec<K, T> {
    /// All indices in ascending order. The iterator does not borrow the vector.
    #[inline]
    pub(super) fn indices(&self) -> impl Iterator<Item = K> + Clone + use<K, T> {
        (0..self.0.len()).map(K::new)
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn push(&mut self, element: T) {
        self.0.push(element);
    }

    #[inline]
    pub(super) fn get(&self, index: K) -> Option<&T> {
        self.0.get(index.position())
    }

    #[inline]
    pub(super) fn iter(&self) -> std::slice::Iter<'_, T> {
        self.0.iter()
    }

    #[inline]
    pub(super) fn iter_mut(&mut self) -> std::slice::IterMut<'_, T> {
        self.0.iter_mut()
    }

    /// The elements with their indices.
    pub(super) fn entries(&self) -> impl Iterator<Item = (K, &T)> {
        self.indices().zip(&self.0)
    }

    /// The index of the first element that satisfies `matches`.
    pub(super) fn position(&self, matches: impl FnMut(&T) -> bool) -> Option<K> {
        self.0.iter().position(matches).map(K::new)
    }
}

impl<K, T> FromIterator<T> for IndexVec<K, T> {
    fn from_iter<I: IntoIterator<Item = T>>(elements: I) -> Self {
        Self(elements.into_iter().collect(), PhantomData)
    }
}

impl<K: Key, T> Index<K> for IndexVec<K, T> {
    type Output = T;

    #[inline]
    fn index(&self, index: K) -> &T {
        &self.0[index.position()]
    }
}

impl<K: Key, T> IndexMut<K> for IndexVec<K, T> {
    #[inline]
    fn index_mut(&mut self, index: K) -> &mut T {
        &mut self.0[index.position()]
    }
}

/// A [`Slab`] whose keys have the type `K`.
#[derive(Debug)]
pub(super) struct KeyedSlab<K, T>(Slab<T>, PhantomData<K>);

impl<K, T> Default for KeyedSlab<K, T> {
    fn default() -> Self {
        Self(Slab::new(), PhantomData)
    }
}

impl<K: Key, T> KeyedSlab<K, T> {
    pub(super) fn insert(&mut self, value: T) -> K {
        K::new(self.0.insert(value))
    }

    /// The key that the next `insert` returns.
    pub(super) fn vacant_key(&self) -> K {
        K::new(self.0.vacant_key())
    }

    pub(super) fn remove(&mut self, key: K) -> T {
        self.0.remove(key.position())
    }

    #[inline]
    pub(super) fn contains(&self, key: K) -> bool {
        self.0.contains(key.position())
    }

    #[inline]
    pub(super) fn get(&self, key: K) -> Option<&T> {
        self.0.get(key.position())
    }

    #[inline]
    pub(super) fn get_mut(&mut self, key: K) -> Option<&mut T> {
        self.0.get_mut(key.position())
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = (K, &T)> {
        self.0.iter().map(|(key, value)| (K::new(key), value))
    }

    #[inline]
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (K, &mut T)> {
        self.0.iter_mut().map(|(key, value)| (K::new(key), value))
    }
}

impl<K: Key, T> Index<K> for KeyedSlab<K, T> {
    type Output = T;

    #[inline]
    fn index(&self, key: K) -> &T {
        &self.0[key.position()]
    }
}

impl<K: Key, T> IndexMut<K> for KeyedSlab<K, T> {
    #[inline]
    fn index_mut(&mut self, key: K) -> &mut T {
        &mut self.0[key.position()]
    }
}
