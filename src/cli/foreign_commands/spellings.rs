//! The commands of `pcs` and `crm` that shimai has under other words. The syntax of the patterns is in `pattern`.

use super::pattern::Match;
use super::{Meaning, Program};

/// Each pattern with its command. The first match counts.
pub(super) const SPELLINGS: &[(&str, &str)] = &[
    ("configure", "config load -"),
    ("configure show xml", "config show --xml"),
    ("configure show ID", "resource config ID"),
    ("configure verify", "config lint"),
    ("configure get_property NAME", "property show NAME"),
    ("configure save xml FILE", "config save FILE --xml"),
    ("configure load update FILE", "config load FILE"),
    ("configure load xml update FILE", "config load FILE"),
    ("configure load replace|push FILE", "config load FILE --replace"),
    ("configure load xml replace|push FILE", "config load FILE --replace"),
    ("configure ...", "config ..."),
    ("config checkpoint", "config history"),
    ("config checkpoint diff FROM TO", "config diff FROM TO"),
    ("config checkpoint restore REVISION", "config rollback REVISION"),
    ("cluster cib", "config show --xml --secrets"),
    ("cluster cib FILE", "config save FILE --xml"),
    ("cluster cib-push FILE", "config load FILE --replace"),
    ("cluster cib-push FILE scope=SCOPE", "config load FILE --replace"),
    ("cluster cib-push --config FILE", "config load FILE --replace"),
    ("cluster cib-push FILE diff-against=ORIGINAL", "config load FILE --replace"),
    ("cluster verify", "config lint"),
    ("cluster standby ...", "node standby ..."),
    ("cluster unstandby ...", "node unstandby ..."),
    ("constraint location", "constraint location list"),
    ("constraint colocation", "constraint colocation list"),
    ("constraint order", "constraint order list"),
    ("node show", "node list"),
    ("node fence NODE", "stonith fence NODE"),
    ("resource cleanup ID NODE", "resource cleanup ID node=NODE"),
    ("resource show +--full", "resource config"),
    ("resource promote ID", "resource meta ID target-role=Promoted"),
    ("resource demote ID", "resource meta ID target-role=Unpromoted"),
    ("resource reprobe", "resource refresh"),
    ("resource failcount show ID NODE", "resource failcount show ID node=NODE"),
    ("resource failcount reset ID NODE", "resource failcount reset ID node=NODE"),
    ("resource failcount ID show NODE", "resource failcount show ID node=NODE"),
    ("resource failcount ID delete NODE", "resource failcount reset ID node=NODE"),
    ("resource standards|providers", "resource agents"),
    ("stonith show +--full", "stonith config"),
    ("stonith cleanup ...", "resource cleanup ..."),
    ("stonith refresh ...", "resource refresh ..."),
    ("ra classes", "resource agents"),
    ("ra list stonith", "stonith agents"),
    ("ra list CLASS", "resource agents CLASS"),
    ("ra list CLASS PROVIDER", "resource agents PROVIDER"),
    ("ra info|meta AGENT", "resource describe AGENT"),
];

/// Commands that mean something else under the name `shimai`.
pub(super) const PCS_SPELLINGS: &[(&str, &str)] = &[
    ("resource list ...", "resource agents ..."),
    ("stonith list ...", "stonith agents"),
    ("status cluster|corosync|pcsd", "cluster status"),
    ("status quorum", "quorum status"),
];

/// Commands that act on the local node if they name none.
const FOR_LOCAL_NODE: &str = "node standby|unstandby|online|maintenance|unmaintenance|ready !--all !--help";

/// Flags that only say how much `pcs` prints or pushes.
const IGNORED_FLAGS: [&str; 2] = ["--full", "--config"];

pub(super) fn find(program: Program, words: &[String]) -> Option<Meaning> {
    if Match::of("configure commit", words).is_some() {
        return Some(Meaning::Commit);
    }
    let mut table = PCS_SPELLINGS.iter().filter(|_| program == Program::Pcs).chain(SPELLINGS);
    let Some((found, template)) = table.find_map(|(pattern, template)| Some((Match::of(pattern, words)?, template)))
    else {
        return Match::of(FOR_LOCAL_NODE, words).map(|_| Meaning::OnLocalNode(words.to_vec()));
    };
    if found.value("SCOPE").is_some_and(|scope| scope != "configuration") {
        return Some(Meaning::Refused(super::equivalents::partial_push()));
    }
    let mut words = found.fill(template);
    words.extend(found.flags().filter(|flag| !IGNORED_FLAGS.contains(flag)).map(str::to_owned));
    Some(match found.value("ORIGINAL") {
        Some(original) => Meaning::IfUnchanged { original: original.to_owned(), words },
        None if Match::of(FOR_LOCAL_NODE, &words).is_some() => Meaning::OnLocalNode(words),
        None => Meaning::Command(words),
    })
}
