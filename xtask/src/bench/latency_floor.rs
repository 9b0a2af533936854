//! The lower bound on a replicated write's latency: a unix socket round trip, a TCP round trip, and a write to tmpfs.

use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::time::Instant;

use anyhow::Result;

use super::median;
use super::servers::Store;

const SAMPLES: usize = 10_000;
const REQUEST_BYTES: usize = 28 + 4096;
const REPLY_BYTES: usize = 16;

/// Returns the sum of the three median times, in microseconds.
pub(super) fn measure() -> Result<f64> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let tcp = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?.0);
    [&tcp.0, &tcp.1].iter().try_for_each(|end| end.set_nodelay(true))?;
    let file = tempfile::tempfile_in(Store::Memory.temporary_directory()?)?;
    Ok(round_trip(UnixStream::pair()?)? + round_trip(tcp)? + microseconds(|| file.write_all_at(&[1; 4096], 0))?)
}

fn round_trip<S: Read + Write + Send + 'static>((mut near, mut far): (S, S)) -> Result<f64> {
    // The thread exits when `near` is closed.
    std::thread::spawn(move || {
        let mut request = [0; REQUEST_BYTES];
        while far.read_exact(&mut request).and_then(|()| far.write_all(&[0; REPLY_BYTES])).is_ok() {}
    });
    microseconds(|| near.write_all(&[0; REQUEST_BYTES]).and_then(|()| near.read_exact(&mut [0; REPLY_BYTES])))
}

fn microseconds(mut work: impl FnMut() -> io::Result<()>) -> Result<f64> {
    let sample = |_| {
        let started_at = Instant::now();
        work().map(|()| started_at.elapsed().as_secs_f64() * 1e6)
    };
    Ok(median((0..SAMPLES).map(sample).collect::<io::Result<Vec<_>>>()?.into_iter()))
}
