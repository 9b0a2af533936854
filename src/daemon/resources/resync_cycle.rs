//! Detects `resync-after` cycles, in which the volumes would wait for each other forever.
//!
//! `engine` enforces the order at run time.

use shimai_config::{Resource, Volume};
use shimai_control::refusal::ConfigurationRefusal;
use shimai_replica::refusal::Refusal;
use shimai_replica::settings::ResyncAfter;

use crate::settings::resync_after;

/// Returns a refusal if a volume of `wanted` forms a `resync-after` cycle with the resources configured for this node.
pub(crate) fn refusal(configured: &[Resource], wanted: &Resource) -> Option<Refusal> {
    let others = configured.iter().filter(|other| other.name != wanted.name);
    let all: Vec<(&Resource, &Volume)> =
        others.chain([wanted]).flat_map(|resource| resource.volumes.iter().map(move |it| (resource, it))).collect();
    wanted.volumes.iter().find_map(|volume| find_cycle(&all, (wanted, volume))).map(|chain| {
        let code = ConfigurationRefusal::ResyncAfterCycle;
        let message = format!("{}: {}", code.text(), chain.join(" after "));
        Refusal::configuration(code, message).next("lint".to_owned())
    })
}

/// Follows `resync-after` from `start`. Returns the volume names along the path if it leads back to `start`.
fn find_cycle(all: &[(&Resource, &Volume)], start: (&Resource, &Volume)) -> Option<Vec<String>> {
    let name = |(resource, volume): (&Resource, &Volume)| format!("{}/{}", resource.name, volume.number);
    let mut chain = vec![name(start)];
    let mut at = start;
    for _ in 0..all.len() {
        let after = at.1.options.resync_after.as_deref().and_then(resync_after)?;
        let matches = |(resource, volume): &&(&Resource, &Volume)| match &after {
            ResyncAfter::Volume(name, number) => resource.name == *name && volume.number == *number,
            ResyncAfter::Minor(minor) => volume.minor == *minor,
        };
        at = *all.iter().find(matches)?;
        chain.push(name(at));
        if name(at) == chain[0] {
            return Some(chain);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use shimai_config::{Config, MemoryFiles};

    use super::*;

    fn resources(dependencies: [(&str, &str); 3]) -> Vec<Resource> {
        let text: String = dependencies
            .iter()
            .zip(0..)
            .map(|((name, after), minor)| {
                format!(
                    "resource {name} {{ disk {{ resync-after {after}; }} device minor {minor}; disk /dev/vg/{name}; \
                     meta-disk internal; on alpha {{ node-id 0; address 10.0.0.1:{0}; }} \
                     on bravo {{ node-id 1; address 10.0.0.2:{0}; }} }}\n",
                    7000 + minor
                )
            })
            .collect();
        let config = Config::load("t.res", &MemoryFiles::single("t.res", text)).unwrap_or_else(|e| panic!("{e:?}"));
        dependencies.iter().map(|(name, _)| config.resolve(name, "alpha").unwrap()).collect()
    }

    #[test]
    fn resync_after_cycle_is_refused() {
        let acyclic = resources([("a", "-1"), ("b", "a/0"), ("c", "1")]);
        assert!(acyclic.iter().all(|wanted| refusal(&acyclic, wanted).is_none()));
        let cyclic = resources([("a", "c"), ("b", "a/0"), ("c", "1")]);
        let refused = refusal(&cyclic, &cyclic[0]).expect("a waits for c, c for b, b for a");
        assert_eq!(refused.sentence, "The resync-after targets form a cycle: a/0 after c/0 after b/0 after a/0");
        let self_cycle = resources([("a", "a/0"), ("b", "a/0"), ("c", "nowhere/3")]);
        assert!(refusal(&self_cycle, &self_cycle[0]).is_some());
        assert!(refusal(&self_cycle, &self_cycle[1]).is_none() && refusal(&self_cycle, &self_cycle[2]).is_none());
    }
}
