//! One call of a resource agent, and the environment that the agent receives.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::name::{AgentClass, AgentName, AgentNameError};
use super::result::REASON_PREFIX;

/// The CRM feature set of Pacemaker 2.1.5. Agents read it to learn which tool options exist; shimai's tools support
/// those.
const FEATURE_SET: &str = "3.16.2";

/// The meta attribute with the `on-fail` of an operation, or else that of the operation defaults.
pub(crate) const ON_FAIL: &str = "on_fail";

/// The meta attribute of a stop that follows a failure, and is to end the service's remaining processes.
pub(crate) const AFTER_FAILURE: &str = "after_failure";

/// The meta attribute of a monitor that is repeated after a timeout, with the number of the repetition.
pub(crate) const REPETITION: &str = "repetition";

/// A request to run one operation of a resource agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentCall {
    /// The name of the service.
    pub service: String,
    /// The agent's name as configured. An invalid name fails like any other configuration error.
    pub agent: String,
    /// `start`, `stop`, `monitor` and so on.
    pub operation: String,
    /// The interval of a recurring operation, or zero for a one-off operation.
    pub interval: Duration,
    /// The operation's timeout.
    pub timeout: Duration,
    /// The service's instance attributes.
    pub parameters: BTreeMap<String, String>,
    /// The meta attributes from the manager, without the `CRM_meta_` prefix.
    pub meta: BTreeMap<String, String>,
    /// The monitor depth (`OCF_CHECK_LEVEL`). The agent defines its meaning.
    pub check_level: Option<String>,
}

impl AgentCall {
    /// Parses the agent's name.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn name(&self) -> Result<AgentName, AgentNameError> {
        self.agent.parse()
    }

    /// Whether the processes that the service has left are to be ended after this call.
    #[must_use]
    pub fn is_stop_after_failure(&self) -> bool {
        self.operation == "stop" && self.meta.contains_key(AFTER_FAILURE)
    }

    /// The environment variables for the agent; empty unless its class is OCF. The agent runner adds directories and
    /// `PATH`.
    #[must_use]
    pub fn environment(&self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::new();
        let Ok(AgentName { class: AgentClass::Ocf { provider }, kind }) = self.name() else { return all };
        let mut set_variable = |name: &str, value: &str| all.insert(name.to_owned(), value.to_owned());
        set_variable("OCF_RESOURCE_INSTANCE", &self.service);
        set_variable("OCF_RESOURCE_PROVIDER", &provider);
        set_variable("OCF_RESOURCE_TYPE", &kind);
        set_variable("OCF_RA_VERSION_MAJOR", "1");
        set_variable("OCF_RA_VERSION_MINOR", "1");
        set_variable("OCF_EXIT_REASON_PREFIX", REASON_PREFIX);
        set_variable("OCF_OUTPUT_FORMAT", "text");
        for (name, value) in &self.parameters {
            set_variable(&format!("OCF_RESKEY_{name}"), value);
        }
        if self.needs_synchronous_tgt(&kind) {
            set_variable("OCF_RESKEY_tgt_bsoflags", "sync");
        }
        set_variable("OCF_RESKEY_crm_feature_set", FEATURE_SET);
        for (name, value) in &self.meta {
            set_variable(&format!("OCF_RESKEY_CRM_meta_{}", name.replace('-', "_")), value);
        }
        let milliseconds = |time: Duration| time.as_millis().to_string();
        set_variable("OCF_RESKEY_CRM_meta_timeout", &milliseconds(self.timeout));
        if !self.interval.is_zero() {
            set_variable("OCF_RESKEY_CRM_meta_interval", &milliseconds(self.interval));
            set_variable("OCF_RESKEY_CRM_meta_name", &self.operation);
        }
        if let Some(level) = &self.check_level {
            set_variable("OCF_CHECK_LEVEL", level);
        }
        all
    }

    /// Whether this is an iSCSI LUN whose writes `tgtd` would acknowledge from the page cache, which a failover loses.
    ///
    /// Other implementations ignore the flag, and `tgtd` refuses it for some other backing stores and device types.
    fn needs_synchronous_tgt(&self, kind: &str) -> bool {
        let value = |name: &str| self.parameters.get(name).filter(|value| !value.is_empty());
        let defaults = [("implementation", "tgt"), ("tgt_bstype", "rdwr"), ("tgt_device_type", "disk")];
        kind == "iSCSILogicalUnit"
            && value("tgt_bsoflags").is_none()
            && defaults.into_iter().all(|(name, default)| value(name).is_none_or(|it| it == default))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(agent: &str, interval: u64) -> AgentCall {
        let pairs =
            |pairs: &[(&str, &str)]| pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        AgentCall {
            service: "web".into(),
            agent: agent.into(),
            operation: "monitor".into(),
            interval: Duration::from_secs(interval),
            timeout: Duration::from_millis(20_500),
            parameters: pairs(&[("port", "80")]),
            meta: pairs(&[("on_node", "alpha"), ("on-fail", "restart")]),
            check_level: (interval == 60).then(|| "10".into()),
        }
    }

    fn text(call: &AgentCall) -> String {
        call.environment().iter().map(|(name, value)| format!("{name}={value}\n")).collect()
    }

    #[test]
    fn lun_of_tgt_writes_synchronously_unless_its_parameters_say_otherwise() {
        for (agent, name, value, expected) in [
            ("iSCSILogicalUnit", "lun", "1", Some("sync")),
            ("iSCSILogicalUnit", "implementation", "tgt", Some("sync")),
            ("iSCSILogicalUnit", "tgt_bsoflags", "", Some("sync")),
            ("iSCSILogicalUnit", "tgt_bsoflags", "direct", Some("direct")),
            ("iSCSILogicalUnit", "tgt_bstype", "aio", None),
            ("iSCSILogicalUnit", "implementation", "lio-t", None),
            ("iSCSITarget", "implementation", "tgt", None),
        ] {
            let mut call = call(&format!("ocf:heartbeat:{agent}"), 0);
            call.parameters.insert(name.into(), value.into());
            let environment = call.environment();
            assert_eq!(environment.get("OCF_RESKEY_tgt_bsoflags").map(String::as_str), expected, "{name}={value}");
        }
    }

    #[test]
    fn ocf_environment_matches_pacemakers() {
        let once = "\
OCF_EXIT_REASON_PREFIX=ocf-exit-reason:
OCF_OUTPUT_FORMAT=text
OCF_RA_VERSION_MAJOR=1
OCF_RA_VERSION_MINOR=1
OCF_RESKEY_CRM_meta_on_fail=restart
OCF_RESKEY_CRM_meta_on_node=alpha
OCF_RESKEY_CRM_meta_timeout=20500
OCF_RESKEY_crm_feature_set=3.16.2
OCF_RESKEY_port=80
OCF_RESOURCE_INSTANCE=web
OCF_RESOURCE_PROVIDER=heartbeat
OCF_RESOURCE_TYPE=nginx
";
        assert_eq!(text(&call("ocf:heartbeat:nginx", 0)), once);
        let repeated = text(&call("ocf:heartbeat:nginx", 60));
        let added: Vec<&str> = repeated.lines().filter(|line| !once.contains(line)).collect();
        assert_eq!(
            added,
            ["OCF_CHECK_LEVEL=10", "OCF_RESKEY_CRM_meta_interval=60000", "OCF_RESKEY_CRM_meta_name=monitor"]
        );
    }

    #[test]
    fn lsb_script_gets_no_ocf_environment() {
        assert_eq!(text(&call("lsb:nginx", 10)), "");
    }
}
