//! The commands of Pacemaker and Corosync that shimai does not have, and what to run instead. The syntax of the patterns is in
//! `pattern`.

use super::pattern::Match;
use super::reasons::{
    ARBITER, DESTROY, JOIN, NO_BACKUP, NO_COROSYNC, NO_EDITOR, NO_FEATURE, NO_PASSWORD, NO_RESTORE, ONE_SERVICE,
    OTHER_NAME, OUTDATED_CIB, PARTIAL_PUSH, SETUP,
};
use shimai_model::shell;

/// Why a command is refused, and the command that does its work.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Equivalent {
    pub(super) why: &'static str,
    pub(super) next: String,
}

const SAVE: &str = "shimai config save FILE";

/// Each pattern with the reason and the next command. The first match counts.
pub(super) const EQUIVALENTS: &[(&str, &str, &str)] = &[
    ("host ...", NO_PASSWORD, "shimai cluster init NAME"),
    ("cluster auth ...", NO_PASSWORD, "shimai cluster init NAME"),
    ("cluster setup --name NAME ...", SETUP, "shimai cluster init NAME"),
    ("cluster setup NAME ...", SETUP, "shimai cluster init NAME"),
    ("cluster setup ...", SETUP, "shimai cluster init NAME"),
    ("cluster enable ...", ONE_SERVICE, "systemctl enable shimaid"),
    ("cluster disable ...", ONE_SERVICE, "systemctl disable shimaid"),
    ("cluster start !--all !--help !-h ...", ONE_SERVICE, "systemctl start shimaid"),
    ("cluster stop !--all !--help !-h ...", ONE_SERVICE, "systemctl stop shimaid"),
    ("cluster kill ...", ONE_SERVICE, "systemctl kill --signal KILL shimaid"),
    ("cluster restart ...", ONE_SERVICE, "systemctl restart shimaid"),
    ("cluster destroy +--all ...", DESTROY, "shimai cluster destroy --force --confirm NAME"),
    ("cluster node add NODE ...", JOIN, "shimai cluster token NODE"),
    ("cluster node remove|delete NODE ...", OTHER_NAME, "shimai cluster leave NODE"),
    ("cluster sync|reload|corosync|config|link ...", NO_COROSYNC, "shimai cluster status"),
    ("corosync|corosync-cmapctl|corosync-cfgtool ...", NO_COROSYNC, "shimai cluster status"),
    ("corosync-quorumtool ...", NO_COROSYNC, "shimai quorum status"),
    ("quorum unblock|expected-votes|update|config ...", NO_COROSYNC, "shimai quorum explain"),
    ("quorum device ...", ARBITER, "shimai cluster join --arbiter"),
    ("qdevice ...", ARBITER, "shimai cluster join --arbiter"),
    ("config backup FILE", NO_BACKUP, SAVE),
    ("config backup ...", NO_BACKUP, SAVE),
    ("config restore ...", NO_RESTORE, "shimai config load FILE --replace"),
    ("configure|config|cluster edit ...", NO_EDITOR, SAVE),
    ("cib ...", NO_EDITOR, SAVE),
    ("node clearstate NODE", OTHER_NAME, "shimai stonith confirm NODE"),
    ("crm_mon ...", OTHER_NAME, "shimai status"),
    ("crm_verify ...", OTHER_NAME, "shimai config lint"),
    ("cibadmin ...", OTHER_NAME, "shimai config show --xml"),
    ("stonith_admin ...", OTHER_NAME, "shimai stonith list"),
    ("acl|booth|tag|dr|pcsd ...", NO_FEATURE, "shimai help"),
    ("resource bundle ...", NO_FEATURE, "shimai resource --help"),
    ("constraint ticket ...", NO_FEATURE, "shimai constraint --help"),
    ("cluster node ...", NO_FEATURE, "shimai cluster --help"),
];

pub(super) fn find(words: &[String]) -> Option<Equivalent> {
    EQUIVALENTS.iter().find_map(|(pattern, why, next)| {
        let filled = Match::of(pattern, words)?.fill(next);
        Some(Equivalent { why, next: shell::join(&filled) })
    })
}

pub(super) fn no_editor() -> Equivalent {
    Equivalent { why: NO_EDITOR, next: SAVE.into() }
}

pub(super) fn partial_push() -> Equivalent {
    Equivalent { why: PARTIAL_PUSH, next: "shimai cluster cib-push FILE".into() }
}

pub(super) fn outdated_cib() -> Equivalent {
    Equivalent { why: OUTDATED_CIB, next: "shimai cluster cib FILE".into() }
}
