//! Builds and parses frames that probe for and announce an address: ARP (RFC 826, 5227), neighbour discovery (RFC 4861,
//! 4862).
//!
//! ```text
//!            0        6         12     14
//! Ethernet   to       from      type   payload
//!            14       18        20  22        28          32        38
//! ARP        formats  lengths   op  sender hw sender IP   target hw target IP
//!            14       20             22       38          54        58        62          78
//! ND         IPv6 ..  58, 255        source   destination type, sum flags     target      options
//! ```

use core::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::BufMut;

use super::MacAddress;

/// The Ethernet frame type of ARP.
pub const ARP: u16 = 0x0806;
/// The Ethernet frame type of IPv6.
pub const IPV6: u16 = 0x86dd;

const BROADCAST: MacAddress = MacAddress([0xff; 6]);
const ZERO_MAC: MacAddress = MacAddress([0; 6]);

const REQUEST: u16 = 1;
const REPLY: u16 = 2;

/// The length of an Ethernet header plus 28 bytes of ARP.
const ARP_LENGTH: usize = 42;
/// The length of the Ethernet and IPv6 headers plus a neighbour discovery message without options.
const DISCOVERY_LENGTH: usize = 78;

const ICMPV6: u8 = 58;
/// The hop limit of neighbour discovery. A lower value means that a router forwarded the message, so it is ignored.
const HOP_LIMIT: u8 = 255;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The option type for the target's link-layer address.
const TARGET_MAC_OPTION: u8 = 2;
const IS_ROUTER: u32 = 1 << 31;
const OVERRIDES: u32 = 1 << 29;

/// Another host's use of, or probe for, an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressClaim {
    /// The other host's MAC address.
    pub by: MacAddress,
    /// True if the host has the address, false if it is probing before taking it.
    pub is_holder: bool,
}

/// A packet filter condition on 32 bits of a frame: byte offset, mask and expected value.
pub type FilterCondition = [u32; 3];

/// The Ethernet frame type used to resolve `address`: ARP or IPv6.
#[must_use]
pub const fn ethertype(address: IpAddr) -> u16 {
    if address.is_ipv4() { ARP } else { IPV6 }
}

/// Builds a duplicate address probe. Its source address is unspecified, so neighbours do not update their caches.
#[must_use]
pub fn probe(address: IpAddr, own: MacAddress) -> Vec<u8> {
    match address {
        IpAddr::V4(four) => arp(own, REQUEST, (own, Ipv4Addr::UNSPECIFIED), (ZERO_MAC, four)),
        IpAddr::V6(six) => {
            let [.., high, middle, low] = six.octets();
            let group =
                Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | u16::from(high), u16::from_be_bytes([middle, low]));
            discovery(own, (Ipv6Addr::UNSPECIFIED, group), SOLICITATION, 0, six, None)
        }
    }
}

/// Builds the frames that announce the address on this host. IPv4 needs a gratuitous ARP request and a reply, because
/// some neighbours accept only one form.
#[must_use]
pub fn announcements(address: IpAddr, own: MacAddress, is_router: bool) -> Vec<Vec<u8>> {
    match address {
        IpAddr::V4(four) => vec![
            arp(own, REQUEST, (own, four), (ZERO_MAC, four)),
            // Linux treats a reply as gratuitous only if its target is the same as its sender.
            arp(own, REPLY, (own, four), (own, four)),
        ],
        IpAddr::V6(six) => {
            let all = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
            // If a router clears this flag, its neighbours drop the routes through it.
            let flags = OVERRIDES | if is_router { IS_ROUTER } else { 0 };
            vec![discovery(own, (six, all), ADVERTISEMENT, flags, six, Some(own))]
        }
    }
}

/// The packet filter for the frames that [`claim`] needs. A frame passes if it meets all conditions of any one row.
#[must_use]
pub fn packet_filter(address: IpAddr) -> Vec<Vec<FilterCondition>> {
    match address {
        IpAddr::V4(four) => {
            let sender_is = |sender: u32| [28, u32::MAX, sender];
            vec![vec![sender_is(four.to_bits())], vec![sender_is(0), [38, u32::MAX, four.to_bits()]]]
        }
        IpAddr::V6(six) => {
            let mut target = vec![[18, 0xffff, u32::from(ICMPV6) << 8 | u32::from(HOP_LIMIT)]];
            for (offset, bytes) in (62..).step_by(4).zip(six.octets().chunks_exact(4)) {
                target.push([offset, u32::MAX, u32::from_be_bytes(bytes.try_into().expect("four bytes"))]);
            }
            let of_type = |kind: u8| {
                let mut row = target.clone();
                row.push([54, 0xff00_0000, u32::from(kind) << 24]);
                row
            };
            vec![of_type(ADVERTISEMENT), of_type(SOLICITATION)]
        }
    }
}

/// Parses `frame`, and returns a claim if it shows that another host has the address or is probing for it.
#[must_use]
pub fn claim(address: IpAddr, own: MacAddress, frame: &[u8]) -> Option<AddressClaim> {
    let claim = match address {
        IpAddr::V4(four) => arp_claim(four, frame),
        IpAddr::V6(six) => discovery_claim(six, frame),
    };
    claim.filter(|claim| claim.by != own)
}

fn arp_claim(address: Ipv4Addr, frame: &[u8]) -> Option<AddressClaim> {
    if bytes_at(frame, 12)? != ARP.to_be_bytes() || bytes_at(frame, 14)? != [0, 1, 8, 0, 6, 4] {
        return None;
    }
    let by = MacAddress(bytes_at(frame, 22)?);
    let sender = bytes_at(frame, 28)?;
    let target = bytes_at(frame, 38)?;
    let is_holder = sender == address.octets();
    let is_probing = sender == [0; 4] && target == address.octets();
    (is_holder || is_probing).then_some(AddressClaim { by, is_holder })
}

fn discovery_claim(address: Ipv6Addr, frame: &[u8]) -> Option<AddressClaim> {
    let is_discovery = bytes_at(frame, 12)? == IPV6.to_be_bytes() && bytes_at(frame, 20)? == [ICMPV6, HOP_LIMIT];
    if !is_discovery || bytes_at(frame, 62)? != address.octets() {
        return None;
    }
    let source: [u8; 16] = bytes_at(frame, 22)?;
    let by = MacAddress(bytes_at(frame, 6)?);
    let [kind] = bytes_at(frame, 54)?;
    match kind {
        ADVERTISEMENT => Some(AddressClaim { by: mac_option(frame).unwrap_or(by), is_holder: true }),
        // A solicitation with a source address is ordinary address resolution, not a probe.
        SOLICITATION if source == [0; 16] => Some(AddressClaim { by, is_holder: false }),
        _ => None,
    }
}

/// Reads the target link-layer address option. It differs from the frame's sender if a proxy replies.
fn mac_option(frame: &[u8]) -> Option<MacAddress> {
    let start = DISCOVERY_LENGTH;
    let [kind, units] = bytes_at(frame, DISCOVERY_LENGTH)?;
    ((kind, units) == (TARGET_MAC_OPTION, 1)).then(|| bytes_at(frame, start + 2).map(MacAddress))?
}

fn bytes_at<const N: usize>(frame: &[u8], offset: usize) -> Option<[u8; N]> {
    frame.get(offset..)?.first_chunk().copied()
}

fn arp(own: MacAddress, operation: u16, sender: (MacAddress, Ipv4Addr), target: (MacAddress, Ipv4Addr)) -> Vec<u8> {
    let mut frame = Vec::with_capacity(ARP_LENGTH);
    ethernet(&mut frame, BROADCAST, own, ARP);
    frame.put_slice(&[0, 1, 8, 0, 6, 4]);
    frame.put_u16(operation);
    for (hardware, address) in [sender, target] {
        frame.put_slice(&hardware.0);
        frame.put_slice(&address.octets());
    }
    frame
}

fn discovery(
    own: MacAddress,
    (source, destination): (Ipv6Addr, Ipv6Addr),
    kind: u8,
    flags: u32,
    target: Ipv6Addr,
    hardware: Option<MacAddress>,
) -> Vec<u8> {
    let mut message = Vec::new();
    message.put_slice(&[kind, 0, 0, 0]);
    message.put_u32(flags);
    message.put_slice(&target.octets());
    if let Some(hardware) = hardware {
        message.put_slice(&[TARGET_MAC_OPTION, 1]);
        message.put_slice(&hardware.0);
    }
    let length = u16::try_from(message.len()).expect("the message has at most 32 bytes");
    let sum = checksum(source, destination, &message);
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    let mut frame = Vec::with_capacity(DISCOVERY_LENGTH + 8);
    let [.., a, b, c, d] = destination.octets();
    ethernet(&mut frame, MacAddress([0x33, 0x33, a, b, c, d]), own, IPV6);
    frame.put_u32(6 << 28);
    frame.put_u16(length);
    frame.put_slice(&[ICMPV6, HOP_LIMIT]);
    frame.put_slice(&source.octets());
    frame.put_slice(&destination.octets());
    frame.put_slice(&message);
    frame
}

fn ethernet(frame: &mut Vec<u8>, to: MacAddress, from: MacAddress, kind: u16) {
    frame.put_slice(&to.0);
    frame.put_slice(&from.0);
    frame.put_u16(kind);
}

/// The `ICMPv6` checksum of an even-length message, including the pseudo-header (RFC 4443, 2.3).
fn checksum(source: Ipv6Addr, destination: Ipv6Addr, message: &[u8]) -> u16 {
    let words = |bytes: &[u8]| bytes.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum::<u32>();
    let length = u32::try_from(message.len()).expect("the message has at most 32 bytes");
    let mut sum = words(&source.octets()) + words(&destination.octets()) + length + u32::from(ICMPV6) + words(message);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).expect("the sum was folded to 16 bits")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const OURS: MacAddress = MacAddress([2, 0, 0, 0, 0, 1]);
    const THEIRS: MacAddress = MacAddress([2, 0, 0, 0, 0, 2]);

    fn addresses() -> [IpAddr; 2] {
        ["192.0.2.10", "2001:db8::ab:cdef"].map(|text| text.parse().unwrap())
    }

    fn passes_filter(address: IpAddr, frame: &[u8]) -> bool {
        let word = |offset: u32| bytes_at(frame, offset as usize).map(u32::from_be_bytes);
        let is_match =
            |[offset, mask, value]: &FilterCondition| word(*offset).is_some_and(|word| word & mask == *value);
        packet_filter(address).iter().any(|row| row.iter().all(is_match))
    }

    #[test]
    fn frames_are_these_bytes() {
        let [four, six] = addresses();
        let hex = |frame: &Vec<u8>| frame.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
        let arp = "ffffffffffff02000000000108060001080006040001020000000001";
        assert_eq!(hex(&probe(four, OURS)), format!("{arp}00000000000000000000c000020a"));
        let frames = announcements(four, OURS, false);
        assert_eq!(hex(&frames[0]), format!("{arp}c000020a000000000000c000020a"));
        assert_eq!(hex(&frames[1]), format!("{}c000020a020000000001c000020a", arp.replace("06040001", "06040002")));
        let probe_hex = hex(&probe(six, OURS));
        assert!(probe_hex.starts_with("3333ffabcdef02000000000186dd6000000000183aff00000000"), "{probe_hex}");
        assert!(probe_hex.ends_with("0000000020010db8000000000000000000abcdef"), "{probe_hex}");
        let announcement_hex = hex(&announcements(six, OURS, true)[0]);
        assert!(
            announcement_hex.starts_with("33330000000102000000000186dd6000000000203aff20010db8"),
            "{announcement_hex}"
        );
        assert!(
            announcement_hex.ends_with("a000000020010db8000000000000000000abcdef0201020000000001"),
            "{announcement_hex}"
        );
    }

    /// Uses the receiver's check: with the checksum in place, all 16-bit words add up to all ones.
    #[test]
    fn icmpv6_checksum_passes_the_receivers_check() {
        let [_, six] = addresses();
        for frame in [probe(six, OURS), announcements(six, OURS, false).remove(0)] {
            let at = |offset| Ipv6Addr::from(bytes_at::<16>(&frame, offset).unwrap());
            assert_eq!(checksum(at(22), at(38), &frame[54..]), 0);
        }
    }

    #[test]
    fn a_host_that_has_the_address_or_is_about_to_take_it_is_seen() {
        for address in addresses() {
            let peer_probe = probe(address, THEIRS);
            assert_eq!(claim(address, OURS, &peer_probe), Some(AddressClaim { by: THEIRS, is_holder: false }));
            assert!(passes_filter(address, &peer_probe));
            for frame in announcements(address, THEIRS, false) {
                assert_eq!(claim(address, OURS, &frame), Some(AddressClaim { by: THEIRS, is_holder: true }));
                assert!(passes_filter(address, &frame));
                assert_eq!(claim(address, THEIRS, &frame), None, "our own frame, reflected by a switch");
                let other = if address.is_ipv4() { "192.0.2.11" } else { "2001:db8::1:cdef" }.parse().unwrap();
                assert_eq!(claim(other, OURS, &frame), None);
                assert!(!passes_filter(other, &frame));
            }
        }
    }

    #[test]
    fn ordinary_address_resolution_is_not_a_claim() {
        let [four, six] = addresses();
        let IpAddr::V4(target) = four else { unreachable!() };
        let peer_probe = arp(THEIRS, REQUEST, (THEIRS, Ipv4Addr::new(192, 0, 2, 1)), (ZERO_MAC, target));
        assert_eq!(claim(four, OURS, &peer_probe), None);
        let IpAddr::V6(target) = six else { unreachable!() };
        let source = "2001:db8::1".parse().unwrap();
        assert_eq!(claim(six, OURS, &discovery(THEIRS, (source, target), SOLICITATION, 0, target, None)), None);
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(mut frame in prop::collection::vec(any::<u8>(), 0..120), at in 0usize..100) {
            for address in addresses() {
                let _ = claim(address, OURS, &frame);
                let announcement_hex = announcements(address, THEIRS, false).remove(0);
                let count = at.min(announcement_hex.len()).min(frame.len());
                frame[..count].copy_from_slice(&announcement_hex[..count]);
                let _ = claim(address, OURS, &frame);
                // The filter never drops a frame that contains a claim.
                prop_assert!(claim(address, OURS, &frame).is_none() || passes_filter(address, &frame));
            }
        }
    }
}
