//! The guide's PostgreSQL, and the list of the rows whose commits it has confirmed. The list outlives the cluster.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use std::{fs, thread};

use super::api::{self, kubectl};
use super::machines::{cluster, directory, try_cluster};
use super::{guide, wait_for, wait_until};

const POD: &str = "postgres-0";
pub(crate) const CLAIM: &str = "data-postgres-0";

const SECTION: &str = "Run PostgreSQL";
/// The guide's commands fill the table `orders` with the ids from 1 to this.
const GUIDE_ROWS: u32 = 1000;
/// The transactions of one run of psql. They are a tenth of a second apart.
const BATCH: u32 = 40;

pub(crate) struct Postgres {
    next_id: AtomicU32,
    committed: Mutex<BTreeSet<u32>>,
}

/// Loads the image on the nodes, and saves the guide's manifest as `postgres.yaml` in the cluster's directory.
pub(crate) fn prepare() {
    let image = "target/kubernetes/cluster/memory/postgres.tar";
    cluster(&format!("on control csi/tests/kubernetes/tools/build-postgres-image {image}"));
    cluster(&format!("load {image}"));
    kubectl("delete secret postgres --ignore-not-found");
    fs::write(directory().join("postgres.yaml"), guide::blocks(SECTION, "yaml")).unwrap();
}

impl Postgres {
    /// Creates the database with the commands of the guide.
    pub(crate) fn start() -> Self {
        prepare();
        guide::run(SECTION);
        Self { next_id: AtomicU32::new(GUIDE_ROWS + 1), committed: Mutex::new((1..=GUIDE_ROWS).collect()) }
    }

    /// Waits until the pod has a node, and returns it.
    pub(crate) fn node(&self) -> String {
        wait_for("PostgreSQL has a node", || api::pod(POD)["spec"]["nodeName"].as_str().map(String::from))
    }

    /// Waits until the database has committed further rows.
    #[track_caller]
    pub(crate) fn commit_rows(&self) {
        wait_until("PostgreSQL commits", || self.try_batch());
    }

    /// Runs `work` while a client commits rows. The client continues after errors.
    pub(crate) fn while_writing(&self, work: impl FnOnce()) {
        let has_ended = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                while !has_ended.load(Ordering::Relaxed) {
                    if !self.try_batch() {
                        thread::sleep(Duration::from_secs(2));
                    }
                }
            });
            let result = catch_unwind(AssertUnwindSafe(work));
            has_ended.store(true, Ordering::Relaxed);
            result.unwrap_or_else(|panic| resume_unwind(panic));
        });
    }

    /// Waits until the database replies, and checks that it has every committed row.
    #[track_caller]
    pub(crate) fn assert_nothing_lost(&self) {
        let committed = self.committed.lock().unwrap().clone();
        // No row has the id 0, so it marks a complete reply.
        let query = || ids_from(["SELECT id FROM orders", "SELECT 0"].map(String::from));
        let stored = wait_for("the rows of PostgreSQL", || Some(query()).filter(|ids| ids.contains(&0)));
        let lost = &committed - &stored;
        assert!(lost.is_empty(), "committed rows are lost: {lost:?}");
        print!("({} rows) ", committed.len());
    }

    /// Returns whether any row was committed.
    fn try_batch(&self) -> bool {
        let first = self.next_id.fetch_add(BATCH, Ordering::Relaxed);
        let insert = |id| [format!("INSERT INTO orders VALUES ({id}) RETURNING id"), "SELECT pg_sleep(0.1)".into()];
        let confirmed = ids_from((first..first + BATCH).flat_map(insert));
        self.committed.lock().unwrap().extend(&confirmed);
        !confirmed.is_empty()
    }
}

/// Runs each statement as a transaction, and returns the numbers that psql has printed before its end or failure.
fn ids_from(statements: impl IntoIterator<Item = String>) -> BTreeSet<u32> {
    let script = format!("timeout 20 kubectl exec {POD} -- psql -qAt --set=ON_ERROR_STOP=1 \"$@\" || :");
    let statements: Vec<_> = statements.into_iter().map(|it| format!("--command={it}")).collect();
    let words = ["on", "control", "sh", "-c", &script, "sh"].into_iter().chain(statements.iter().map(String::as_str));
    let output = try_cluster(&Vec::from_iter(words), "").unwrap();
    output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.parse().ok()).collect()
}
