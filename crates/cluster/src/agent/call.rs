//! One call of an agent, with all that it is told.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::answer::REASON_PREFIX;
use super::name::{Class, Name, NameError};

/// The rules of Pacemaker 2.1.5. Agents ask for this number to find out which options its tools know; ours know those.
const FEATURE_SET: &str = "3.16.2";

/// What an agent is asked to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// With which service.
    pub service: String,
    /// Which agent, as the configuration names it. A name that is wrong is answered like any other fault of the configuration.
    pub agent: String,
    /// `start`, `stop`, `monitor` and so on.
    pub operation: String,
    /// Zero for what is done once.
    pub interval: Duration,
    /// How long it may take.
    pub timeout: Duration,
    /// What the configuration says about the service.
    pub parameters: BTreeMap<String, String>,
    /// What the manager says besides, without the `CRM_meta_` that stands before each name.
    pub meta: BTreeMap<String, String>,
    /// How closely a monitor looks; the agent decides what that means.
    pub check_level: Option<String>,
}

impl Call {
    /// The agent's name.
    ///
    /// # Errors
    /// If it is none.
    pub fn name(&self) -> Result<Name, NameError> {
        self.agent.parse()
    }

    /// The variables that a program gets, by the rules of its class. Folders and the search path are added by who runs it.
    #[must_use]
    pub fn environment(&self) -> BTreeMap<String, String> {
        let mut all = BTreeMap::new();
        let Ok(Name { class: Class::Ocf { provider }, kind }) = self.name() else { return all };
        let mut say = |name: &str, value: &str| all.insert(name.to_owned(), value.to_owned());
        say("OCF_RESOURCE_INSTANCE", &self.service);
        say("OCF_RESOURCE_PROVIDER", &provider);
        say("OCF_RESOURCE_TYPE", &kind);
        say("OCF_RA_VERSION_MAJOR", "1");
        say("OCF_RA_VERSION_MINOR", "1");
        say("OCF_EXIT_REASON_PREFIX", REASON_PREFIX);
        say("OCF_OUTPUT_FORMAT", "text");
        for (name, value) in &self.parameters {
            say(&format!("OCF_RESKEY_{name}"), value);
        }
        say("OCF_RESKEY_crm_feature_set", FEATURE_SET);
        for (name, value) in &self.meta {
            say(&format!("OCF_RESKEY_CRM_meta_{}", name.replace('-', "_")), value);
        }
        let milliseconds = |time: Duration| time.as_millis().to_string();
        say("OCF_RESKEY_CRM_meta_timeout", &milliseconds(self.timeout));
        if !self.interval.is_zero() {
            say("OCF_RESKEY_CRM_meta_interval", &milliseconds(self.interval));
            say("OCF_RESKEY_CRM_meta_name", &self.operation);
        }
        if let Some(level) = &self.check_level {
            say("OCF_CHECK_LEVEL", level);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(agent: &str, interval: u64) -> Call {
        let pairs =
            |pairs: &[(&str, &str)]| pairs.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        Call {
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

    fn text(call: &Call) -> String {
        call.environment().iter().map(|(name, value)| format!("{name}={value}\n")).collect()
    }

    #[test]
    fn an_agent_is_told_what_pacemaker_would_tell_it() {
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
    fn an_init_script_is_told_nothing() {
        assert_eq!(text(&call("lsb:nginx", 10)), "");
    }
}
