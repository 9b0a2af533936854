//! Sends and receives raw Ethernet frames on one interface.
//!
//! A BPF filter in the kernel passes only the frames that match the caller's patterns, so a busy network costs no CPU
//! time here.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use super::descriptor::checked;

/// The maximum number of words in a filter row. A BPF jump over the rest of a row has an 8-bit offset.
const WORDS_MAX: usize = 64;

/// BPF opcodes: load the word at an offset, mask it, compare it, and return the number of bytes to pass.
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
    /// Opens a non-blocking socket that receives the frames matching any of `rows`. A row matches if each of its
    /// `[offset, mask, value]` words does. A frame too short for a tested word is dropped.
    ///
    /// # Errors
    /// Permission is denied, the interface does not exist, or a row has more than 64 words.
    pub fn open(interface: u32, ethertype: u16, rows: &[Vec<[u32; 3]>]) -> io::Result<Self> {
        let filter = program(rows)?;
        // Protocol 0 receives nothing, so no frame arrives before the filter is attached.
        //
        // SAFETY: the call has no pointers, and the returned descriptor has no other owner.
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

    /// Receives a frame, truncated to the buffer.
    ///
    /// # Errors
    /// `WouldBlock` if none is pending. If the interface has gone down, that is reported once.
    pub fn receive(&self, frame: &mut [u8]) -> io::Result<usize> {
        Ok(nix::sys::socket::recv(self.socket.as_raw_fd(), frame, nix::sys::socket::MsgFlags::empty())?)
    }
}

impl AsRawFd for RawSocket {
    fn as_raw_fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

/// Compiles the rows to BPF: load, mask and compare each word, and jump to the next row at the first mismatch.
fn program(rows: &[Vec<[u32; 3]>]) -> io::Result<Vec<libc::sock_filter>> {
    let step = |code, jf, k| libc::sock_filter { code, jt: 0, jf, k };
    let mut program = Vec::new();
    for row in rows {
        if row.len() > WORDS_MAX {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        for (index, [offset, mask, value]) in row.iter().enumerate() {
            let words_left = row.len() - index - 1;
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

    /// Interprets the four BPF instructions in use, and returns whether the frame passes.
    fn passes(program: &[libc::sock_filter], frame: &[u8]) -> bool {
        let mut at = 0;
        let mut word = 0;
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
