//! The cluster options that Pacemaker 3 has renamed. shimai uses the names of Pacemaker 2.

use super::Element;

/// The new name and the old one.
const PROPERTIES: [(&str, &str); 8] = [
    ("cancel-removed-actions", "stop-orphan-actions"),
    ("fencing-action", "stonith-action"),
    ("fencing-enabled", "stonith-enabled"),
    ("fencing-max-attempts", "stonith-max-attempts"),
    ("fencing-reaction", "fence-reaction"),
    ("fencing-timeout", "stonith-timeout"),
    ("fencing-watchdog-timeout", "stonith-watchdog-timeout"),
    ("stop-removed-resources", "stop-orphan-resources"),
];

/// Returns the old name of a renamed cluster option.
pub fn old_name(name: &str) -> Option<&'static str> {
    PROPERTIES.iter().find(|(new, _)| *new == name).map(|(_, old)| *old)
}

/// Gives the options in `<configuration>` their old names. If a set has both names, the value of the new one counts.
pub(super) fn restore_names(configuration: &mut Element) {
    let old_name_of = |pair: &Element| pair.attribute("name").and_then(old_name);
    for set in configuration.named_mut("crm_config").flat_map(|section| &mut section.children) {
        let replaced: Vec<&str> = set.children.iter().filter_map(old_name_of).collect();
        set.children.retain(|pair| pair.attribute("name").is_none_or(|name| !replaced.contains(&name)));
        for pair in &mut set.children {
            if let Some(old) = old_name_of(pair) {
                pair.set("name", old);
            }
        }
    }
}
