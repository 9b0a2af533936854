//! The guest of `boot_sector.s`: its definition for libvirt, and the receiver of its reports.

use crate::harness::wait::{LONG, until};
use crate::volume_file_systems::Machines;
use nix::sched::{CloneFlags, setns};
use std::fs::File;
use std::net::UdpSocket;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub(super) const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/guests");

/// The number of rounds in which the guest checks all its blocks.
pub(crate) const BLOCKS: u64 = 64;

/// The script that writes the guest's program to `/srv/vm1.raw`.
pub(crate) fn assemble() -> String {
    format!("as -o /srv/vm1.o {FILES}/boot_sector.s; objcopy -O binary -j .text /srv/vm1.o /srv/vm1.raw")
}

/// The script that writes the domain to `/srv/vm1.xml`. Its serial port sends datagrams, so the reports continue after a migration.
pub(super) fn define(disk: &str) -> String {
    format!(
        "cat >/srv/vm1.xml <<'END'
<domain type='qemu'>
  <name>vm1</name>
  <uuid>6f1c1c0e-3d55-4a39-9a55-0d6d1f7e0001</uuid>
  <memory unit='MiB'>16</memory>
  <os><type arch='x86_64' machine='pc'>hvm</type></os>
  <devices>
    {disk}
    <serial type='udp'><source mode='connect' host='10.77.0.254' service='7000'/></serial>
    <controller type='usb' model='none'/>
    <memballoon model='none'/>
  </devices>
</domain>
END"
    )
}

#[derive(Default)]
struct Progress {
    rounds: u64,
    last: Option<(u8, Instant)>,
    longest_pause: Duration,
    failure: Option<&'static str>,
}

impl Progress {
    fn on_report(&mut self, byte: u8) {
        let previous = self.last.replace((byte, Instant::now()));
        // A power cut can take a report, but no round may be repeated.
        let has_advanced = previous.is_none_or(|(round, _)| (1..64).contains(&(byte.wrapping_sub(round) & 0x7f)));
        match byte {
            0xfe => self.failure = Some("the guest has got an I/O error"),
            0xff => self.failure = Some("the guest has read wrong data"),
            _ if !has_advanced => self.failure = Some("the guest has lost an acknowledged write"),
            _ => self.rounds += 1,
        }
        self.longest_pause = self.longest_pause.max(previous.map(|(_, at)| at.elapsed()).unwrap_or_default());
    }
}

/// What the guest has reported.
pub(crate) struct Reports(Arc<Mutex<Progress>>);

impl Reports {
    pub(crate) fn receive(cluster: &Machines) -> Self {
        let reports = Self(Arc::default());
        let shared = Arc::downgrade(&reports.0);
        let hub = File::open(format!("/run/netns/{}", cluster.network.hub)).unwrap();
        std::thread::spawn(move || {
            setns(hub, CloneFlags::CLONE_NEWNET).unwrap();
            let socket = UdpSocket::bind("10.77.0.254:7000").unwrap();
            let mut byte = [0];
            socket.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
            while let Some(progress) = shared.upgrade() {
                if socket.recv(&mut byte).is_ok() {
                    progress.lock().unwrap().on_report(byte[0]);
                }
            }
        });
        reports
    }

    /// Waits for `count` more rounds, and returns the longest pause since the previous call.
    pub(crate) fn wait_for_rounds(&self, count: u64) -> Duration {
        let goal = self.0.lock().unwrap().rounds + count;
        until("the guest continues", LONG, || {
            let mut progress = self.0.lock().unwrap();
            assert_eq!(progress.failure, None);
            (progress.rounds >= goal).then(|| std::mem::take(&mut progress.longest_pause)).ok_or("it hangs")
        })
    }
}
