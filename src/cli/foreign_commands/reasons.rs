//! Why a command of `pcs` or `crm` is refused. These messages are translated, and the patterns in `equivalents` are not.

pub(super) const NO_PASSWORD: &str =
    "nodes need no password; after `shimai cluster init` on one node, each other node joins with a token";
pub(super) const SETUP: &str = "create the cluster on one node; on each other node, run `shimai cluster join` with the output of `shimai cluster token`";
pub(super) const JOIN: &str = "a node adds itself; run `shimai cluster join` on it, with this token";
pub(super) const ONE_SERVICE: &str = "the service shimaid runs the cluster on each node";
pub(super) const DESTROY: &str = "each node removes its own cluster state, so run this on each node";
pub(super) const NO_COROSYNC: &str =
    "there is no Corosync; the cluster log carries the membership and the configuration";
pub(super) const ARBITER: &str =
    "an arbiter gives the third vote; run this on its machine, with the output of `shimai cluster token`";
pub(super) const NO_BACKUP: &str = "the configuration is saved as one text file";
pub(super) const NO_RESTORE: &str =
    "the configuration is restored from the file of `shimai config save`, or from the cib.xml in an archive of pcs";
pub(super) const NO_EDITOR: &str =
    "there is no editor, shell or shadow CIB; save the configuration, edit the file, and load it with --replace";
pub(super) const OTHER_NAME: &str = "this command has another name";
pub(super) const NO_FEATURE: &str = "this feature of Pacemaker has no equivalent";
pub(super) const PARTIAL_PUSH: &str = "only the whole configuration can be pushed";
pub(super) const OUTDATED_CIB: &str =
    "the configuration has changed since the original CIB was saved; save it again, and repeat the changes";
