//! Kills the driver after each step. The caller then repeats the call, or gives the volume up.

use std::fmt::Debug;

use tonic::Status;

use crate::calls::{MIB, new_volume};
use crate::machines::{Machine, cluster, until};

/// Makes a call in which the driver dies, and starts the next driver.
async fn crash<T: Debug>(machine: &Machine, point: &str, call: impl Future<Output = Result<T, Status>>) {
    machine.restart_driver(point, "").await;
    eprintln!("{point}: {}", call.await.expect_err(point).message());
    machine.until_exit("driver").await;
    machine.start_driver("", "").await;
}

#[tokio::test]
async fn repeated_calls_finish_the_work_and_keep_the_data() {
    let (_switch, [machine]) = cluster().await;
    crash(&machine, "create:committed", machine.create(new_volume("data", "", 1))).await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    for point in ["stage:attached", "stage:formatted", "stage:recorded", "stage:mounted"] {
        crash(&machine, point, machine.stage("data", "")).await;
    }
    machine.sh("echo one >/srv/data.staged/file");
    machine.stage("data", "").await.unwrap();
    for point in ["publish:recorded", "publish:prepared", "publish:mounted"] {
        crash(&machine, point, machine.publish("data", "", "data", true)).await;
    }
    machine.publish("data", "", "data", true).await.unwrap();
    assert_eq!(machine.sh("findmnt -no OPTIONS -S /dev/shimai/data | cut -d, -f1"), "rw\nro");
    crash(&machine, "snapshot:committed", machine.snapshot("data", "first")).await;
    let snapshot = machine.snapshot("data", "first").await.unwrap();
    crash(&machine, "expand:committed", machine.expand("data", 20 * MIB)).await;
    assert_eq!(machine.expand("data", 20 * MIB).await.unwrap(), 20 * MIB);
    for point in ["unpublish:unmounted", "unstage:unmounted", "unstage:detached"] {
        crash(&machine, point, machine.unmount("data")).await;
        machine.mount("data", "").await.unwrap();
        assert_eq!(machine.sh("cat /srv/data/file"), "one");
        crash(&machine, point, machine.unmount("data")).await;
    }
    machine.unmount("data").await.unwrap();
    machine.assert_released().await;
    crash(&machine, "delete:committed", machine.delete("data")).await;
    machine.delete("data").await.unwrap();
    machine.delete_snapshot(&snapshot.snapshot_id).await.unwrap();
    machine.until_empty().await;
}

#[tokio::test]
async fn abandoned_calls_leave_nothing_after_the_opposite_calls() {
    let (_switch, [machine]) = cluster().await;
    machine.create(new_volume("data", "", 1)).await.unwrap();
    let staging = ["stage:attached", "stage:formatted", "stage:recorded", "stage:mounted"];
    for point in staging.into_iter().chain(["publish:recorded", "publish:prepared", "publish:mounted"]) {
        crash(&machine, point, async {
            machine.stage("data", "").await?;
            machine.publish("data", "", "data", true).await
        })
        .await;
        machine.unmount("data").await.unwrap();
        machine.assert_released().await;
        machine.sh("test ! -e /srv/data");
    }

    // The driver dies as soon as the creation is in the catalog.
    let kill = async {
        until("the creation has begun", async || machine.daemon().storage().await.unwrap().volumes.len() == 2).await;
        machine.restart_driver("", "").await;
    };
    let _ = tokio::join!(machine.create(new_volume("early", "", 1)), kill);
    for volume in ["early", "data"] {
        machine.delete(volume).await.unwrap();
    }
    machine.until_empty().await;
}
