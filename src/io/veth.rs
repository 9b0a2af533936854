//! The interfaces that [`Netlink`](crate::netlink::Netlink) creates for bridges and veth pairs.
//!
//! The caller chooses each interface index, so no lookup is needed.

/// An interface to create.
#[derive(Clone, Copy, Debug)]
pub struct NewInterface<'a> {
    /// The interface index, which must be unused.
    pub index: u32,
    /// The interface name.
    pub name: &'a str,
}
