//! Raw block volumes with ReadWriteMany, with the calls that a kubelet makes for a live migration.

use tonic::Code;

use crate::calls::{MIB, assert_refused, new_volume};
use crate::machines::{Machine, cluster, until};

async fn create(machine: &Machine, copies: usize) {
    let mut request = new_volume("vm", "shared", copies);
    request.parameters.insert("migratable".into(), "true".into());
    machine.create(request).await.unwrap();
}

fn writes(machine: &Machine, text: &str) -> bool {
    machine.succeeds(&format!("echo {text} | dd of=/srv/vm bs=4k oflag=direct conv=nocreat,sync,fsync"))
}

fn read(machine: &Machine) -> String {
    machine.sh("dd if=/srv/vm bs=4k count=1 iflag=direct | head -n 1")
}

#[tokio::test]
async fn guest_migrates_with_one_writer_and_a_third_node_waits() {
    let (_switch, [first, second, third]) = cluster().await;
    create(&first, 2).await;
    third.restart_driver("", "--attach-wait 0").await;
    first.mount("vm", "shared").await.unwrap();
    assert!(writes(&first, "one"));
    assert_refused(third.stage("vm", "block").await, Code::FailedPrecondition, "n1");

    // A cancelled migration.
    for machine in [&second, &second, &first] {
        machine.mount("vm", "shared").await.unwrap();
        assert!(!machine.statistics("vm").await.unwrap().1.message.contains("device"));
        assert_eq!(read(machine), "one");
    }
    assert_refused(third.stage("vm", "shared").await, Code::FailedPrecondition, "on n1 and on n2");
    third.unmount("vm").await.unwrap();
    second.unmount("vm").await.unwrap();
    assert!(writes(&first, "two"));

    // A complete migration, during which the volume grows.
    second.mount("vm", "shared").await.unwrap();
    assert_eq!(read(&second), "two");
    first.expand("vm", 2 * MIB).await.unwrap();
    assert_eq!(second.expand_on_node("vm").await.unwrap(), 2 * MIB);
    assert!(writes(&first, "three"));
    assert_eq!(read(&second), "three");
    assert!(writes(&second, "four") && !writes(&first, "late"));
    let condition = first.statistics("vm").await.unwrap().1;
    assert!(condition.message.contains("n2 has become the writer"), "{condition:?}");
    first.unmount("vm").await.unwrap();

    // An idle guest migrates and returns, before the kubelet has unstaged its first device.
    third.restart_driver("", "").await;
    third.mount("vm", "shared").await.unwrap();
    assert_eq!(read(&third), "four");
    assert_refused(second.publish("vm", "shared", "next", false).await, Code::FailedPrecondition, "migrating");
    second.unpublish("vm", "vm").await.unwrap();
    second.publish("vm", "shared", "vm", false).await.unwrap();
    assert!(writes(&third, "five"));
    third.unmount("vm").await.unwrap();
    assert_eq!(read(&second), "five");
    assert!(writes(&second, "six"));

    second.unmount("vm").await.unwrap();
    for machine in [&first, &second, &third] {
        machine.assert_released().await;
    }
    first.delete("vm").await.unwrap();
}

#[tokio::test]
async fn lost_source_never_writes_again_and_delays_no_other_node() {
    let (_switch, [first, mut second, third]) = cluster().await;
    create(&first, 3).await;
    first.mount("vm", "shared").await.unwrap();
    assert!(writes(&first, "one"));

    // The guest restarts elsewhere, and its old node returns before the first write.
    first.sh("ip link set eth0 down");
    second.until_online(2).await;
    second.mount("vm", "shared").await.unwrap();
    first.sh("ip link set eth0 up");
    assert!(!writes(&first, "late"));
    assert_eq!(read(&second), "one");
    until("the old node has unstaged the volume", async || first.unmount("vm").await.is_ok()).await;
    until("all copies are in sync", async || second.view("vm").await.copies.iter().all(|it| it.is_in_sync)).await;

    // The source dies during a migration.
    third.mount("vm", "shared").await.unwrap();
    assert!(writes(&second, "two"));
    second.power_off();
    assert_eq!(read(&third), "two");
    assert!(writes(&third, "three"));
    first.mount("vm", "shared").await.unwrap();
    assert_eq!(read(&first), "three");
}
