//! Applies the steps that add constraints, and those that remove anything.

use super::super::omission::Omission;
use super::super::step::{ImportStep, Removal, SourceTool, Words, words};
use super::Builder;
use shimai_cluster::configuration::pattern::Pattern;
use shimai_cluster::configuration::tree::{children, constraints, find};
use shimai_cluster::configuration::{Configuration, ServiceKind};

/// The most constraints that one constraint on tags, templates or a pattern may expand to.
const EXPANSIONS_MAX: usize = 1000;

/// The position of the constraint's ID in a command, and what precedes the ID in that word.
fn id_position(words: &[String]) -> Option<(usize, &'static str)> {
    match words.get(1..3) {
        Some([kind, verb]) if kind == "location" && verb == "add" && words.len() > 3 => Some((3, "")),
        _ => words.iter().position(|word| word.starts_with("id=")).map(|at| (at, "id=")),
    }
}

impl Builder<'_> {
    /// The resources that a tag, a template or a pattern stands for.
    fn members(&self, name: &str) -> Result<Option<Words>, Omission> {
        let configuration = self.configuration();
        if let Some(pattern) = name.strip_prefix("regexp%") {
            let (is_inverted, pattern) = pattern.strip_prefix('!').map_or((false, pattern), |rest| (true, rest));
            let pattern = Pattern::parse(pattern)?;
            let ids = configuration.services.iter().map(|service| service.id.clone());
            return Ok(Some(ids.filter(|id| pattern.matches(id) != is_inverted).collect()));
        }
        let users =
            configuration.template(name).map(|_| configuration.heirs(name).into_iter().map(str::to_owned).collect());
        Ok(self.state.tags.get(name).cloned().or(users))
    }

    pub(super) fn constraint(&mut self, written: &[String], origin: SourceTool) -> Result<(), Omission> {
        let is_location = written[1] == "location";
        let is_on_node = is_location && written[2] != "rule";
        if origin != SourceTool::Listing && !is_on_node && !self.state.constraints.insert(written.to_vec()) {
            return Ok(());
        }
        let id = id_position(written);
        if let Some((at, prefix)) = id.filter(|_| origin == SourceTool::Listing || is_on_node) {
            self.remove_constraint(&written[at][prefix.len()..]);
        }
        let mut commands = vec![(String::new(), Words::new())];
        for (at, word) in written.iter().enumerate() {
            let is_resource = match written[2].as_str() {
                "add" if is_location => at == 4,
                "rule" if is_location => at == 3,
                _ if is_location => at == 2,
                _ => at > 1,
            };
            match self.members(word)?.filter(|_| is_resource) {
                None => commands.iter_mut().for_each(|(_, words)| words.push(word.clone())),
                Some(members) if written[2] == "set" => commands[0].1.extend(members),
                Some(members) if members.len() * commands.len() > EXPANSIONS_MAX => {
                    return Err(Omission::TooManyConstraints { word: word.to_string(), limit: EXPANSIONS_MAX });
                }
                Some(members) => {
                    let warning =
                        format!("the constraint on {word} applies only to the resources that are defined before it");
                    self.add_messages([ImportStep::Warning(warning)]);
                    let each = |(suffix, words): &(String, Words)| {
                        let one =
                            |it: &String| (format!("{suffix}-{it}"), [&words[..], std::slice::from_ref(it)].concat());
                        members.iter().map(one).collect::<Vec<_>>()
                    };
                    commands = commands.iter().flat_map(each).collect();
                }
            }
        }
        for (suffix, mut words) in commands {
            if let Some((at, _)) = id_position(&words) {
                words[at].push_str(&suffix);
            }
            self.run_command(&words)?;
        }
        Ok(())
    }

    /// Returns whether there was a constraint with this ID.
    fn remove_constraint(&mut self, id: &str) -> bool {
        constraints(self.configuration()).any(|known| known == id)
            && self.run_command(&words("constraint remove", [id])).is_ok()
    }

    pub(super) fn remove(&mut self, removal: &Removal) -> Result<(), Omission> {
        if !matches!(removal, Removal::Locations(..)) {
            self.state.constraints.clear();
        }
        let configuration = self.configuration_mut();
        match removal {
            Removal::Id(id, origin) => return self.remove_id(id, *origin),
            Removal::Locations(id, node) => configuration.locations.retain(|it| it.service != *id || it.node != *node),
            Removal::Colocations(one, other) => configuration.colocations.retain(|it| {
                let sides = (&it.dependent, &it.primary);
                sides != (one, other) && sides != (other, one)
            }),
            Removal::Orders(id) => {
                configuration.orders.retain(|it| it.first != *id && it.then != *id);
                for order in &mut configuration.order_sets {
                    order.sets.iter_mut().for_each(|it| it.set.services.retain(|member| member != id));
                    order.sets.retain(|it| !it.set.services.is_empty());
                }
                configuration.order_sets.retain(|order| !order.sets.is_empty());
            }
            Removal::All => {
                // Defaults may have been applied ahead of their line, so they stay.
                let Configuration { nodes, defaults, operation_defaults, .. } = std::mem::take(configuration);
                *configuration = Configuration { nodes, defaults, operation_defaults, ..Configuration::default() };
            }
        }
        Ok(())
    }

    fn remove_id(&mut self, id: &str, origin: SourceTool) -> Result<(), Omission> {
        let service = find(&self.configuration().services, id);
        let head =
            match service.map(|service| (&service.kind, children(service).is_empty() || origin == SourceTool::Pcs)) {
                Some((_, true)) => "resource delete",
                Some((ServiceKind::Clone(_), _)) => {
                    self.state.draft.remove_references(id);
                    "resource unclone"
                }
                Some(_) => "resource group remove",
                None if self.configuration().template(id).is_some() => "resource template delete",
                None if self.configuration().nodes.iter().any(|node| node.name == id) => "node remove",
                None => {
                    // pcs generates these IDs for a rule and for an optional order.
                    let ids = [
                        id.to_owned(),
                        format!("{id}-rule"),
                        id.replace("-Optional", "-optional").replace("-Mandatory", "-mandatory"),
                    ];
                    if self.state.tags.remove(id).is_some() || ids.iter().any(|id| self.remove_constraint(id)) {
                        return Ok(());
                    }
                    // The generated ID of a set differs from that of pcs, so the set may be meant.
                    if id.contains("_set_") {
                        return Err(super::super::step::unsupported("constraint remove"));
                    }
                    if self.is_typed {
                        return self.run_command(&words("resource delete", [id]));
                    }
                    self.add_messages([ImportStep::Warning(format!(
                        "{id} is removed here, but the input does not define it"
                    ))]);
                    return Ok(());
                }
            };
        self.run_command(&words(head, [id]))
    }
}
