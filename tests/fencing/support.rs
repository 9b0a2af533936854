//! Test helpers that drive the `manager::fencing` service like the manager's main loop, and collect its reports.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

use shimai::cluster::configuration::topology::FencingLevel;
use shimai::cluster::fencing::device::FenceDevice;
use shimai::cluster::fencing::machine::{Event, FenceRequest, FencingSettings};
use shimai::cluster::fencing::report::{Confirmation, FenceReport};
use shimai::cluster::fencing::steps::FenceAction;
use shimai::cluster::state::Incarnation;
use shimai::io::clock;
use shimai::manager::fencing::agents::FenceAgents;
use shimai::manager::fencing::service::FencingService;
use tokio::sync::mpsc::UnboundedReceiver;

/// The timeout for all waits, long enough for a busy machine.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(120);

/// The incarnation of the node that is fenced.
pub(crate) const INCARNATION: Incarnation = Incarnation { counter: 3, random: 7 };

/// Returns the path of `program`, or panics with the Debian package to install.
pub(crate) fn find(program: &str, package: &str) -> PathBuf {
    let dirs = ["/usr/bin", "/usr/sbin", "/bin", "/sbin"].map(Path::new);
    let found = dirs.iter().map(|dir| dir.join(program)).find(|path| path.is_file());
    found.unwrap_or_else(|| panic!("`{program}` is missing; install Debian's package {package}"))
}

/// Polls until `condition` returns true, and panics after `LONG_TIMEOUT`.
pub(crate) fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started_at = clock::now();
    while !condition() {
        assert!(clock::now().since(started_at) < LONG_TIMEOUT, "not within {LONG_TIMEOUT:?}: {what}");
        clock::pause(Duration::from_millis(20));
    }
}

/// Runs a future to completion on a new runtime.
pub(crate) fn block_on<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap().block_on(work)
}

/// True if the process exists and is not a zombie.
pub(crate) fn is_alive(process: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    !status.is_empty() && !status.contains("State:\tZ") && !status.contains("State:\tX")
}

/// Writes a test fence agent that advertises the actions `offers`, and runs `body` with `$action` and `$nodename` set.
pub(crate) fn script(dir: &Path, name: &str, offers: &[&str], body: &str) {
    use std::os::unix::fs::PermissionsExt;
    let actions: String = offers.iter().map(|offer| format!("<action name=\"{offer}\"/>")).collect();
    let metadata =
        format!("<resource-agent name=\"{name}\" shortdesc=\"Test\"><actions>{actions}</actions></resource-agent>");
    let text = format!(
        "#!/bin/sh\nwhile IFS== read -r name value; do case $name in action) action=$value;; nodename) nodename=$value;; esac; done\n\
         [ \"$action\" = metadata ] && {{ echo '{metadata}'; exit 0; }}\n{body}\n"
    );
    std::fs::write(dir.join(name), text).unwrap();
    std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
}

/// A fence device as (name, agent, parameters).
pub(crate) type DeviceSpec<'a> = (&'a str, &'a str, &'a [(&'a str, &'a str)]);

/// The fencing service of node n1, which has lost n2.
pub(crate) struct Survivor {
    pub(crate) service: FencingService,
    pub(crate) reports: UnboundedReceiver<FenceReport>,
}

impl Survivor {
    /// Starts the service. Each entry of `levels` is one fencing level for n2, such as `a+b`. Agents come from `dir`
    /// and /usr/sbin.
    pub(crate) async fn new(dir: &Path, devices: &[DeviceSpec<'_>], levels: &[&str]) -> Self {
        let dirs = vec![dir.to_owned(), "/usr/sbin".into()];
        let (service, reports) = FencingService::start(FenceAgents::in_folders("n1", dirs));
        let device = |(name, agent, parameters): &DeviceSpec<'_>| {
            let parameters = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
            FenceDevice::read(name, agent, &parameters).unwrap()
        };
        let level = |(index, devices): (usize, &&str)| {
            FencingLevel::read(&(index + 1).to_string(), "n2", &[devices.replace('+', ",")]).unwrap()
        };
        let setup = FencingSettings {
            devices: devices.iter().map(device).collect(),
            levels: levels.iter().enumerate().map(level).collect(),
            rounds_max: 1,
            ..FencingSettings::default()
        };
        let errors = service.configure(setup).await;
        assert!(errors.is_empty(), "{errors:?}");
        Self { service, reports }
    }

    pub(crate) fn fence(&self, action: FenceAction) {
        self.service.tell(Event::Requested(FenceRequest {
            node: "n2".into(),
            incarnation: Some(INCARNATION),
            action,
            by: "n1".into(),
            attributes: BTreeMap::new(),
            wait: Duration::ZERO,
            is_persistent: false,
            chance: 1,
        }));
    }

    pub(crate) async fn report(&mut self) -> FenceReport {
        tokio::time::timeout(LONG_TIMEOUT, self.reports.recv())
            .await
            .expect("the report arrives in time")
            .expect("the service is running")
    }

    /// The next report, which must be that n2 is fenced.
    pub(crate) async fn confirmation(&mut self) -> Confirmation {
        match self.report().await {
            FenceReport::Confirmed(confirmation) => confirmation,
            other => panic!("{other}"),
        }
    }

    /// Returns the fencing history as shown to operators.
    pub(crate) async fn history(&self) -> String {
        self.service.look(|fencing, now| fencing.history_lines(now)).await.join("\n")
    }
}
