//! Replaces `addresses` and `links` in the build of `cargo demo`, and refuses every request.

use std::io;
use std::net::Ipv4Addr;

use shimai_model::demo_build::NotInDemoBuild;

use super::{Address, Netlink};
use crate::namespace::Namespace;
use crate::veth::NewInterface;

impl Netlink {
    pub fn addresses(&mut self) -> io::Result<Vec<Address>> {
        refuse()
    }

    pub fn put(&mut self, _address: &Address, _is_new: bool) -> io::Result<()> {
        refuse()
    }

    pub fn remove(&mut self, _address: &Address) -> io::Result<()> {
        refuse()
    }

    pub fn add_switch(&mut self, _switch: NewInterface<'_>) -> io::Result<()> {
        refuse()
    }

    pub fn add_cable(&mut self, _here: NewInterface<'_>, _there: NewInterface<'_>, _to: &Namespace) -> io::Result<()> {
        refuse()
    }

    pub fn plug(&mut self, _index: u32, _switch: u32) -> io::Result<()> {
        refuse()
    }

    pub fn turn(&mut self, _index: u32, _is_on: bool) -> io::Result<()> {
        refuse()
    }

    pub fn misdirect(&mut self, _index: u32, _neighbour: Ipv4Addr) -> io::Result<()> {
        refuse()
    }

    pub fn redirect(&mut self, _index: u32, _neighbour: Ipv4Addr) -> io::Result<()> {
        refuse()
    }
}

fn refuse<T>() -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, NotInDemoBuild::Netlink))
}
