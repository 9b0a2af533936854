//! The NBD server to which the block device of a forwarded attachment connects.

use std::io;

use bytes::Bytes;
use shimai_io::unix;
use shimai_nbd::{Command, Export, ExportLookup, Limits, Output, Reply, Session};
use tokio::net::UnixStream;

use super::wire::Wire;

/// The suffix of an export that claims to be huge, so that a device can grow on its connection.
pub(super) const GROWABLE: &str = "/growable";
const GROWABLE_BYTES: u64 = 1 << 50;

/// The only export of the socket. It has any name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Geometry {
    pub(super) bytes: u64,
    pub(super) is_read_only: bool,
}

impl ExportLookup for Geometry {
    fn exports(&self) -> Vec<Export> {
        Vec::new()
    }

    fn find(&self, name: &str) -> Option<Export> {
        let is_growable = name.ends_with(GROWABLE);
        (!is_growable || !self.is_read_only).then(|| Export {
            name: name.to_owned(),
            description: String::new(),
            bytes: if is_growable { GROWABLE_BYTES } else { self.bytes },
            read_only: self.is_read_only,
            block_bytes_min: 1,
            rotational: false,
            may_trim: true,
            may_write_zeroes: true,
            multi_conn: false,
            contexts: Vec::new(),
            refusal: None,
        })
    }
}

/// A connection that has opened the export.
pub(super) struct DeviceConnection {
    /// `None` once the device has closed it.
    wire: Option<Wire>,
    session: Session,
    geometry: Geometry,
    outputs: Vec<Output>,
    /// Whether it is an `nbd` or `ublk` device. The daemon connects those itself, whereas nbdfuse is another process.
    pub(super) is_kernel_device: bool,
}

impl DeviceConnection {
    /// Fails for a client that only asks for the size.
    pub(super) async fn negotiate(stream: UnixStream, geometry: Geometry) -> io::Result<Self> {
        unix::enlarge_send_buffer(&std::os::fd::AsFd::as_fd(&stream).try_clone_to_owned()?);
        let is_kernel_device =
            stream.peer_cred()?.pid().is_some_and(|pid| u32::try_from(pid) == Ok(std::process::id()));
        let mut wire = Wire::new(stream);
        let mut session = Session::new(Limits::default());
        let mut outputs = Vec::new();
        session.greeting(&mut outputs);
        while session.export().is_none() {
            for output in outputs.drain(..) {
                let Output::Send(bytes) = output else { return Err(io::ErrorKind::ConnectionAborted.into()) };
                wire.output.extend_from_slice(&bytes);
            }
            session.push(wire.exchange(true).await?);
            session.handle(&geometry, &mut outputs);
        }
        // The serving node checks each request against the current size.
        session.extend_export(GROWABLE_BYTES);
        Ok(Self { wire: Some(wire), session, geometry, outputs, is_kernel_device })
    }

    /// Sends replies until input arrives or the connection ends. Cancelling it loses nothing.
    pub(super) async fn exchange(&mut self) {
        let Some(wire) = &mut self.wire else { return std::future::pending().await };
        match wire.exchange(!self.session.wants_pause()).await {
            Ok(bytes) => self.session.push(bytes),
            Err(_) => self.wire = None,
        }
    }

    /// Passes the commands that have arrived to `submit`.
    pub(super) fn take_commands(&mut self, mut submit: impl FnMut(Command)) {
        self.session.handle(&self.geometry, &mut self.outputs);
        for output in self.outputs.drain(..) {
            match (output, &mut self.wire) {
                (Output::Command(command), _) => submit(command),
                (Output::Send(bytes), Some(wire)) => wire.output.extend_from_slice(&bytes),
                (Output::Close(_), _) => self.wire = None,
                _ => {}
            }
        }
    }

    pub(super) fn reply(&mut self, slot: u32, reply: Reply) {
        let mut discarded = bytes::BytesMut::new();
        let output = self.wire.as_mut().map_or(&mut discarded, |wire| &mut wire.output);
        let pieces: Vec<Bytes> = self.session.reply(slot, reply, output);
        pieces.iter().for_each(|piece| output.extend_from_slice(piece));
    }

    /// Whether the connection is closed and all its commands have completed, so that another one can use their slots.
    pub(super) fn is_finished(&self) -> bool {
        self.wire.is_none() && self.session.in_flight() == 0
    }
}
