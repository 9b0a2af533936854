//! What a cluster costs while nothing happens. Memory is judged; processor time is told, since a busy machine says little
//! (`cargo xtask full idle`).

use crate::lab::Lab;
use crate::pause;
use std::time::Duration;

const MEMORY_BYTES_MAX: u64 = 64 << 20;

/// For how long the threads of a process have run.
fn processor_time(process: u32) -> Duration {
    let clock = nix::time::clock_getcpuclockid(nix::unistd::Pid::from_raw(process.cast_signed()));
    clock.and_then(nix::time::clock_gettime).expect("the daemon is there").into()
}

#[test]
fn an_idle_cluster_is_small() {
    let seconds = std::env::var("SHIMAI_IDLE_SECONDS").map_or(1, |text| text.parse().expect("a number of seconds"));
    let mut lab = Lab::new();
    lab.types(0, "resource create address vip address=10.77.0.100/24 --with data");
    lab.wait_to_read(0, "status address", "Started alpha");
    let times = |lab: &Lab| lab.nodes.each_ref().map(|node| processor_time(node.process()));
    let before = times(&lab);
    pause(Duration::from_secs(seconds));
    for ((node, before), after) in lab.nodes.iter().zip(before).zip(times(&lab)) {
        let (percent, bytes) = ((after - before).as_secs_f64() * 100.0 / seconds as f64, node.resident_bytes());
        println!("{:8} {percent:5.2} % of a processor, {:3} MiB", node.name, bytes >> 20);
        assert!(bytes < MEMORY_BYTES_MAX || cfg!(debug_assertions));
    }
    lab.check_copies();
}
