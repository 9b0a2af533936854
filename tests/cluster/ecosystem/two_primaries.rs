//! The local block devices of two Primaries, as a cluster file system uses them.

use super::RES_FILES;
use super::testbed::Testbed;

/// The machines have no NBD driver, so `attach-device` creates loop devices.
#[test]
fn direct_read_from_a_loop_device_returns_the_other_primarys_write() {
    let testbed = Testbed::new(2, 32);
    testbed.run_section(RES_FILES, "Replicate a disk");
    testbed.sh_on_both("sed -i 's/net {/& allow-two-primaries yes;/' /etc/drbd.d/data.res && shimai adjust data");
    testbed.sh_on_both("shimai primary data && shimai attach-device data && readlink /dev/drbd0 | grep /dev/loop");
    for (pattern, writer) in [(1, 0), (2, 0), (3, 1), (4, 1)] {
        testbed.sh(writer, &format!("qemu-io -f raw -t none /dev/drbd0 -c 'write -P {pattern} 512 4k'"));
        testbed.sh_on_both(&format!("qemu-io -f raw -t none /dev/drbd0 -c 'read -P {pattern} 512 4k'"));
    }
    testbed.sh_on_both("shimai check-device data && shimai detach-device data");
}
