//! The pools leave the kubelet its space. In the lab, the kubelet's directory is not on the system's disk.

use serde_json::json;
use shimai_api::view::PoolView;

use crate::lab::api::{helm, kubectl, wait_for_event};
use crate::lab::machines::{directory, try_cluster};
use crate::lab::{self, daemons, scenario, wait_for};

const SHARED: &str = "/var/lib/kubelet/pool";
const ABSENT: &str = "/var/lib/absent";

fn pool(name: &str) -> Option<PoolView> {
    daemons::pools().into_iter().find(|pool| pool.name == name)
}

#[test]
fn pools_fill_neither_the_kubelets_file_system_nor_the_mount_point_of_an_absent_disk() {
    scenario(|| {
        let annotate = "annotate --overwrite --namespace=shimai daemonset shimai-daemon csi.shimai/unused-directories";
        kubectl(&format!("{annotate}={SHARED},{ABSENT}"));
        let pools = json!([
            { "name": "shared", "directory": SHARED, "dedicated": true },
            { "name": "absent", "directory": ABSENT, "dedicated": true },
        ]);
        // The kubelet's directory is on tmpfs.
        lab::upgrade(&format!("--set-json=pools={pools} --set=daemon.extraArgs={{--allow-unsafe-pools}}"));
        wait_for_event("shimai-cluster", "PoolFailed", "pool absent needs a dedicated disk");
        let usage = wait_for("the pool is measured", || pool("shared")?.usage);
        let whole = nix::sys::statvfs::statvfs(&directory().join("memory")).unwrap();
        assert_eq!(usage.total * 100 / (whole.blocks() * whole.fragment_size()), 75);
        assert!(pool("absent").is_none());

        kubectl(&format!("{annotate}={ABSENT}"));
        let rendered = helm("template target/dist/shimai-chart.tgz --show-only=templates/daemon.yaml");
        let replaced = try_cluster(&["kubectl", "replace", "--dry-run=server", "--filename=-"], &rendered);
        kubectl(&format!("{annotate}={SHARED},{ABSENT}"));
        assert!(replaced.unwrap_err().to_string().contains("would lose the directory of a pool"));
        lab::upgrade("");
        kubectl("exec --namespace=shimai daemonset/shimai-csi -- shimai pool delete shared");
    });
}
