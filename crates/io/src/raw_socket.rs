//! Whole Ethernet frames, sent and received on one interface.
//!
//! The kernel passes on only the frames that a caller has named by some of their words, so that a busy network costs nothing.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use super::descriptor::checked;

/// The program of a filter must jump over the rest of a row, with a distance of 8 bits.
const WORDS_MAX: usize = 64;

/// Loads the word at an offset; keeps some of its bits; compares; ends with the number of bytes to pass on.
const LOAD: u16 = 0x20;
const AND: u16 = 0x54;
const EQUALS: u16 = 0x15;
const RETURN: u16 = 0x06;

/// A socket for frames of one type on one interface.
#[derive(Debug)]
pub struct RawSocket {
    socket: OwnedFd,
}

impl RawSocket {
    /// Opens one, not blocking. `rows` are the frames that are received: those in which every word of some row, given as its offset,
    /// the bits that count and their value, is as it says. A frame that ends before one of the words that are looked at is not received.
    ///
    /// # Errors
    /// No right to do it, no such interface, or a row with more than 64 words.
    pub fn open(interface: u32, ethertype: u16, rows: &[Vec<[u32; 3]>]) -> io::Result<Self> {
        let filter = program(rows)?;
        // Of no type, so nothing arrives before the filter is there.
        // SAFETY: the call has no pointers, and the descriptor it returns is nobody else's.
        let socket = unsafe {
            let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
            OwnedFd::from_raw_fd(checked(libc::socket(libc::AF_PACKET, kind, 0))?)
        };
        let length = u16::try_from(filter.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
        let code = libc::sock_fprog { len: length, filter: filter.as_ptr().cast_mut() };
        // SAFETY: the kernel copies the program during the call; `filter` lives until after it and is not written to.
        checked(unsafe {
            libc::setsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_ATTACH_FILTER,
                (&raw const code).cast(),
                size_of::<libc::sock_fprog>() as libc::socklen_t,
            )
        })?;
        // SAFETY: all its fields are numbers, for which zero is a value.
        let mut address: libc::sockaddr_ll = unsafe { std::mem::zeroed() };
        address.sll_family = libc::AF_PACKET as u16;
        address.sll_protocol = ethertype.to_be();
        address.sll_ifindex = i32::try_from(interface).map_err(|_| io::ErrorKind::InvalidInput)?;
        // SAFETY: the kernel reads the address during the call, and no more of it than is there.
        checked(unsafe {
            libc::bind(
                socket.as_raw_fd(),
                (&raw const address).cast(),
                size_of::<libc::sockaddr_ll>() as libc::socklen_t,
            )
        })?;
        Ok(Self { socket })
    }

    /// Sends a frame.
    ///
    /// # Errors
    /// The interface is down, or its queue is full.
    pub fn send(&self, frame: &[u8]) -> io::Result<()> {
        nix::sys::socket::send(self.socket.as_raw_fd(), frame, nix::sys::socket::MsgFlags::empty())?;
        Ok(())
    }

    /// Receives a frame, or as much of it as there is room for.
    ///
    /// # Errors
    /// `WouldBlock` if there is none; the interface has gone down, which is said once.
    pub fn receive(&self, frame: &mut [u8]) -> io::Result<usize> {
        Ok(nix::sys::socket::recv(self.socket.as_raw_fd(), frame, nix::sys::socket::MsgFlags::empty())?)
    }
}

impl AsRawFd for RawSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

/// For each row: load, mask and compare each word, and at the first that differs go on with the next row.
fn program(rows: &[Vec<[u32; 3]>]) -> io::Result<Vec<libc::sock_filter>> {
    let step = |code, jf, k| libc::sock_filter { code, jt: 0, jf, k };
    let mut program = Vec::new();
    for row in rows {
        if row.len() > WORDS_MAX {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        for (place, [offset, mask, value]) in row.iter().enumerate() {
            let words_left = row.len() - place - 1;
            let distance = u8::try_from(3 * words_left + 1).map_err(|_| io::ErrorKind::InvalidInput)?;
            program.extend([step(LOAD, 0, *offset), step(AND, 0, *mask), step(EQUALS, distance, *value)]);
        }
        program.push(step(RETURN, 0, u32::MAX));
    }
    program.push(step(RETURN, 0, 0));
    Ok(program)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What the kernel does with a program, in the four instructions that are used.
    fn passes(program: &[libc::sock_filter], frame: &[u8]) -> bool {
        let (mut at, mut word) = (0, 0);
        loop {
            let step = program[at];
            at += 1;
            match step.code {
                LOAD => match frame.get(step.k as usize..).and_then(|rest| rest.first_chunk()) {
                    Some(bytes) => word = u32::from_be_bytes(*bytes),
                    None => return false,
                },
                AND => word &= step.k,
                EQUALS => at += usize::from(if word == step.k { step.jt } else { step.jf }),
                RETURN => return step.k != 0,
                other => panic!("{other}"),
            }
        }
    }

    #[test]
    fn a_frame_passes_if_all_words_of_a_row_fit() {
        let rows = [vec![[0, u32::MAX, 1], [4, 0xff, 2]], vec![[0, u32::MAX, 3]]];
        let program = program(&rows).unwrap();
        let frame = |first: u32, second: u32| [first.to_be_bytes(), second.to_be_bytes()].concat();
        let cases = [(1, 2, true), (1, 0x702, true), (1, 3, false), (3, 9, true), (2, 2, false)];
        for (first, second, expected) in cases {
            assert_eq!(passes(&program, &frame(first, second)), expected, "{first} {second}");
        }
        assert!(!passes(&program, &[0, 0]), "too short");
        assert!(super::program(&[vec![[0; 3]; WORDS_MAX + 1]]).is_err());
    }
}
