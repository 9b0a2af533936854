//! The local block devices of two Primaries, as a cluster file system uses them.

use super::TUTORIAL;
use super::room::Room;

/// The machines have no NBD driver, so `attach-device` creates loop devices.
#[test]
fn direct_read_from_a_loop_device_returns_the_other_primarys_write() {
    let room = Room::of(2, 32);
    room.follow(TUTORIAL, "Replicate a disk");
    room.both("sed -i 's/net {/& allow-two-primaries yes;/' /etc/drbd.d/data.res && shimai adjust data");
    room.both("shimai primary data && shimai attach-device data && readlink /dev/drbd0 | grep /dev/loop");
    for (pattern, writer) in [(1, 0), (2, 0), (3, 1), (4, 1)] {
        room.sh(writer, &format!("qemu-io -f raw -t none /dev/drbd0 -c 'write -P {pattern} 512 4k'"));
        room.both(&format!("qemu-io -f raw -t none /dev/drbd0 -c 'read -P {pattern} 512 4k'"));
    }
    room.both("shimai check-device data && shimai detach-device data");
}
