//! Measures an idle cluster (`cargo xtask full idle`). Memory use is asserted. CPU time is only printed, because it
//! depends on machine load.

use crate::lab::Lab;
use crate::pause;
use nix::time::{ClockId, clock_gettime};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

const MEMORY_BYTES_MAX: u64 = 64 << 20;

/// Returns the CPU time used by all threads of a process.
fn cpu_time(process: u32) -> Duration {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(process.cast_signed()));
    clock.and_then(nix::time::clock_gettime).expect("the daemon is there").into()
}

/// Measures the baseline: the CPU time of a thread that only exchanges one byte with two peers per heartbeat, for
/// `length`.
fn measure_bare_heartbeats(length: Duration) -> Duration {
    let listener = TcpListener::bind("127.0.0.1:0").expect("there is a loopback");
    let mut peers = [(); 2].map(|()| {
        let ours = listener.local_addr().and_then(TcpStream::connect).expect("it listens");
        let (theirs, _) = listener.accept().expect("a connection is pending");
        std::thread::spawn(move || std::io::copy(&mut &theirs, &mut &theirs));
        ours
    });
    let own_time = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("threads have clocks"));
    let started = Instant::now();
    let before = own_time();
    while started.elapsed() < length {
        pause(shimai::manager::consensus::RaftTiming::default().heartbeat);
        peers.iter_mut().for_each(|peer| peer.write_all(&[0]).expect("it reads"));
        peers.iter_mut().for_each(|peer| peer.read_exact(&mut [0]).expect("it answers"));
    }
    own_time() - before
}

#[test]
fn an_idle_cluster_is_small() {
    let seconds = std::env::var("SHIMAI_IDLE_SECONDS").map_or(1, |text| text.parse().expect("a number of seconds"));
    let mut lab = Lab::new();
    lab.run(0, "resource create address vip address=10.77.0.100/24 --with data");
    lab.wait_for_output(0, "status address", "Started alpha");
    let times = |lab: &Lab| lab.nodes.each_ref().map(|node| cpu_time(node.process()));
    let before = times(&lab);
    let limit = measure_bare_heartbeats(Duration::from_secs(seconds)).as_secs_f64() * 100.0 / seconds as f64;
    println!("bare heartbeats take {limit:.2} % of a processor");
    for ((node, before), after) in lab.nodes.iter().zip(before).zip(times(&lab)) {
        let percent = (after - before).as_secs_f64() * 100.0 / seconds as f64;
        let bytes = node.resident_bytes();
        println!(
            "{:8} {percent:5.2} % of a processor, {:.1} times that, {:3} MiB",
            node.name,
            percent / limit,
            bytes >> 20
        );
        assert!(bytes < MEMORY_BYTES_MAX || cfg!(debug_assertions));
    }
    lab.check_copies();
}
