//! Applies the steps that define primitives, groups and clones.

use std::collections::BTreeSet;

use super::super::agents::{PCS_MONITOR_INTERVAL, replace_plugin};
use super::super::omission::Omission;
use super::super::options;
use super::super::step::{
    ImportStep, OperationDefinition, Pairs, ResourceDefinition, SourceTool, Words, joined, no_equivalent, pair, words,
};
use super::Builder;
use shimai_cluster::commands::arguments::{Argument, ArgumentCursor};
use shimai_cluster::commands::create::{self, Timeouts};
use shimai_cluster::commands::draft::Draft;
use shimai_cluster::commands::{SECRET_MASK, table};
use shimai_cluster::configuration::tree::{children, find, find_mut, parent, root};
use shimai_cluster::configuration::{self, Configuration, Meta, Primitive, Service, ServiceKind};
use shimai_cluster::fencing::device::PROVIDES;

/// Agents that configure an address. As anonymous clones they would put it on several nodes.
const ADDRESS_AGENTS: [&str; 2] = ["ocf:heartbeat:IPaddr2", "ocf:heartbeat:IPaddr"];

fn operation_words(operation: &OperationDefinition) -> Words {
    [operation.name.clone()].into_iter().chain(joined(&operation.options)).collect()
}

/// Gives a monitor without an interval the one that its tool would.
fn with_interval(operation: &OperationDefinition, origin: SourceTool) -> OperationDefinition {
    let mut operation = operation.clone();
    if operation.name == "monitor" && operation.options.iter().all(|(name, _)| name != "interval") {
        operation.options.push(pair("interval", if origin == SourceTool::Pcs { PCS_MONITOR_INTERVAL } else { "0" }));
    }
    operation
}

impl Builder<'_> {
    fn service(&self, id: &str) -> Result<&Service, Omission> {
        self.state.draft.service(Argument { index: 0, text: id }).map_err(Omission::from)
    }

    pub(super) fn create(&mut self, definition: &ResourceDefinition) -> Result<(), Omission> {
        let id = &definition.id;
        let count = self.messages.len();
        let command = self.create_command(definition)?;
        if definition.is_template {
            let exists = self.configuration().template(id).is_some();
            return if exists && definition.origin == SourceTool::Listing {
                Ok(())
            } else {
                self.run_command(&command)
            };
        }
        // The resource is built alone, which costs nothing for the resources before it.
        let Configuration { templates, operation_defaults, .. } = self.configuration();
        let templates =
            templates.iter().filter(|it| definition.agent.strip_prefix('@') == Some(&it.id)).cloned().collect();
        let operation_defaults = operation_defaults.clone();
        let mut alone = Draft::new(&Configuration { templates, operation_defaults, ..Configuration::default() });
        table::run_command(&mut alone, &command)?;
        let Some(service) = alone.configuration.services.pop() else { return Ok(()) };
        let Err(taken) = self.state.draft.new_name(Argument { index: 0, text: id }) else {
            self.configuration_mut().services.push(service);
            return Ok(());
        };
        match find_mut(&mut self.state.draft.configuration.services, id) {
            Some(known) if *known == service => self.messages.truncate(count),
            Some(known) if definition.origin == SourceTool::Listing && children(known).is_empty() => *known = service,
            _ => return Err(taken.into()),
        }
        Ok(())
    }

    fn create_command(&mut self, definition: &ResourceDefinition) -> Result<Words, Omission> {
        let ResourceDefinition { id, origin, .. } = definition;
        let mut agent = self.agents.full_name(&definition.agent);
        let mut parameters = definition.parameters.clone();
        if agent == "ocf:pacemaker:remote" {
            return Err(no_equivalent(&agent));
        }
        let mut messages = Vec::new();
        let mut meta = definition.meta.clone();
        let mut head = if definition.is_template { "resource template create" } else { "resource create" };
        let mut written: Vec<OperationDefinition> =
            definition.operations.iter().map(|it| with_interval(it, *origin)).collect();
        if *origin == SourceTool::Pcs {
            self.add_recommended(definition, &agent, &mut written);
        }
        if let Some(mut kind) = agent.strip_prefix("stonith:").filter(|_| !definition.is_template).map(str::to_owned) {
            messages.extend(replace_plugin(&mut kind, &mut parameters)?);
            parameters.extend(meta.extract_if(.., |(name, _)| name == PROVIDES));
            (head, agent) = ("stonith create", kind);
        }
        let mut seen = BTreeSet::new();
        let mut operations = Words::new();
        for operation in &written {
            let Some(operation) = options::operation(operation, &mut meta, &mut messages) else { continue };
            if seen.insert((operation.name.clone(), options::interval(&operation))) {
                operations.extend(["op".to_owned()].into_iter().chain(operation_words(&operation)));
            } else {
                let name = operation.name;
                messages.push(ImportStep::Warning(format!(
                    "{id} has two {name} operations with one interval; the first is imported"
                )));
            }
        }
        for (name, value) in
            parameters.iter().filter(|(_, value)| value.len() > 2 && value.bytes().all(|it| it == b'*'))
        {
            let why = format!("{name} of {id} is masked with asterisks; write the real value");
            messages.push(if value == SECRET_MASK { ImportStep::LeftOut(why) } else { ImportStep::Warning(why) });
        }
        parameters.retain(|(_, value)| value != SECRET_MASK);
        let meta = options::meta(&meta, &mut messages);
        self.add_messages(messages);
        let body = joined(&parameters).chain(operations).chain(["meta".into()]).chain(joined(&meta));
        let flag = (*origin != SourceTool::Other).then(|| "--no-default-ops".to_owned());
        Ok(words(head, [id.clone(), agent].into_iter().chain(body).chain(flag)))
    }

    /// pcs adds each operation that the agent recommends and the command does not name, and always a monitor.
    fn add_recommended(
        &mut self,
        definition: &ResourceDefinition,
        agent: &str,
        operations: &mut Vec<OperationDefinition>,
    ) {
        // The cluster checks the agents of a typed command itself.
        let recommended = self.agents.recommended(agent).or(self.is_typed.then(Vec::new)).unwrap_or_else(|| {
            self.add_messages([ImportStep::Warning(format!(
                "{agent} is not installed here, so {} lacks the timeouts that pcs takes from it; import on a cluster node",
                definition.id
            ))]);
            Vec::new()
        });
        let is_added = |it: &OperationDefinition| {
            definition.operations.iter().all(|own| own.name != it.name)
                && (it.name == "monitor" || !definition.adds_only_monitors)
        };
        // What the agent recommends and shimai does not run needs no message.
        let runnable = |it: OperationDefinition| options::operation(&it, &mut Vec::new(), &mut Vec::new());
        operations.extend(recommended.into_iter().filter(is_added).filter_map(runnable));
        if operations.iter().all(|it| it.name != "monitor") {
            operations.push(with_interval(
                &OperationDefinition { name: "monitor".into(), options: Vec::new() },
                SourceTool::Pcs,
            ));
        }
    }

    pub(super) fn update(&mut self, definition: &ResourceDefinition) -> Result<(), Omission> {
        let id = &definition.id;
        let is_primitive = matches!(self.service(id)?.kind, ServiceKind::Primitive(_));
        let mut meta = definition.meta.clone();
        // On a clone, pcs takes all pairs for meta attributes.
        let mut parameters = if is_primitive { definition.parameters.clone() } else { Pairs::new() };
        meta.extend(definition.parameters.iter().filter(|_| !is_primitive).cloned());
        parameters.extend(meta.extract_if(.., |(name, _)| name == PROVIDES));
        if !parameters.is_empty() {
            self.run_command(&words("resource update", [id.clone()].into_iter().chain(joined(&parameters))))?;
        }
        for written in definition.operations.iter().filter(|it| !it.options.is_empty()) {
            // pcs replaces the first operation with the same name and role.
            self.put_operation(id, written, |old, new| old.name == new.name && old.role == new.role)?;
        }
        options::meta_command(Some(id), &meta).iter().try_for_each(|step| self.apply(step))
    }

    pub(super) fn add_operation(&mut self, id: &str, written: &OperationDefinition) -> Result<(), Omission> {
        self.put_operation(id, written, |old, new| old.name == new.name && old.interval == new.interval)
    }

    fn put_operation(
        &mut self,
        id: &str,
        written: &OperationDefinition,
        replaces: fn(&configuration::Operation, &configuration::Operation) -> bool,
    ) -> Result<(), Omission> {
        self.service(id)?;
        let mut meta = Vec::new();
        let mut messages = Vec::new();
        let operation = options::operation(&with_interval(written, SourceTool::Pcs), &mut meta, &mut messages);
        self.add_messages(messages);
        let Some(words) = operation.as_ref().map(operation_words) else { return Ok(()) };
        let timeouts = Timeouts::new(&self.state.draft, "");
        let parsed = create::operations(&mut ArgumentCursor::new(&words, 0, String::new()), &timeouts);
        let Some(ServiceKind::Primitive(Primitive { operations, .. })) =
            find_mut(&mut self.configuration_mut().services, id).map(|it| &mut it.kind)
        else {
            return Err(Omission::NoPrimitive { id: id.to_string() });
        };
        for new in parsed? {
            match operations.iter_mut().find(|old| replaces(old, &new)) {
                Some(old) => *old = new,
                None => operations.push(new),
            }
        }
        options::meta_command(Some(id), &meta).iter().try_for_each(|step| self.apply(step))
    }

    pub(super) fn group(
        &mut self,
        id: &str,
        members: &[String],
        position: &[String],
        origin: SourceTool,
    ) -> Result<(), Omission> {
        let mut present = Words::new();
        for member in members {
            match self.service(member) {
                Ok(_) => present.push(member.clone()),
                Err(why) => self.add_messages([ImportStep::from(why)]),
            }
        }
        if present.is_empty() && !members.is_empty() {
            return Ok(());
        }
        let before =
            find(&self.configuration().services, id).map(|group| children(group).iter().map(|it| it.id.clone()));
        let before: Option<Words> = before.map(Iterator::collect);
        let is_definition = matches!(origin, SourceTool::Crm | SourceTool::Listing);
        if origin == SourceTool::Crm && before.as_ref().is_some_and(|before| *before != present) {
            self.state.draft.new_name(Argument { index: 0, text: id })?;
        }
        // Adding all members again would leave the group empty for a moment, and that deletes it.
        let mut adding: Vec<&[String]> =
            if before.is_some() && position.is_empty() { present.chunks(1).collect() } else { vec![&present] };
        // pcs refuses to add a member again, so a repeated command must not move it to the end.
        let stays = |members: &[String]| {
            !is_definition && position.is_empty() && before.as_ref().is_some_and(|it| it.contains(&members[0]))
        };
        adding.retain(|members| before.as_ref() != Some(&present) && !stays(members));
        for members in adding {
            self.run_command(&words("resource group add", [&[id.to_owned()], members, position].concat()))?;
        }
        for member in before.iter().flatten().filter(|member| is_definition && !present.contains(member)) {
            self.run_command(&words("resource group remove", [id, member]))?;
        }
        if before.is_none() {
            self.move_last(id);
            // crmsh redirects the constraints of the members to a new group.
            for member in present.iter().filter(|_| origin == SourceTool::Crm) {
                self.state.draft.transfer_references(member, id);
            }
        }
        Ok(())
    }

    /// pcs and crmsh append a new group or clone to the resources, and their order breaks ties in placement.
    fn move_last(&mut self, id: &str) {
        let services = &mut self.configuration_mut().services;
        if let Some(index) = services.iter().position(|service| service.id == id) {
            services[index..].rotate_left(1);
        }
    }

    pub(super) fn clone_resource(
        &mut self,
        id: Option<&str>,
        inner: &str,
        is_promotable: bool,
        meta: &Pairs,
        origin: SourceTool,
    ) -> Result<(), Omission> {
        let mut meta = meta.clone();
        let agent = match &self.service(inner)?.kind {
            ServiceKind::Primitive(primitive) => primitive.agent.clone(),
            // `pcs resource master ID OPTIONS` changes an existing master.
            ServiceKind::Clone(_) if origin == SourceTool::Pcs => {
                return options::meta_command(Some(inner), &meta).iter().try_for_each(|step| self.apply(step));
            }
            _ => "ocf:".into(),
        };
        let is_unique = |it: &(String, String)| {
            it.0 == "globally-unique" && shimai_cluster::configuration::values::boolean(&it.1) == Some(true)
        };
        if meta.iter().any(is_unique) && ADDRESS_AGENTS.contains(&agent.as_str()) {
            return Err(no_equivalent(&format!("clone {inner} globally-unique=true")));
        }
        // Pacemaker ignores the option for agents that take no parameters.
        meta.retain(|it| agent.starts_with("ocf:") || !is_unique(it));
        let mut messages = Vec::new();
        let meta = options::meta(&meta, &mut messages);
        self.add_messages(messages);
        let around =
            parent(&self.configuration().services, inner).filter(|it| matches!(it.kind, ServiceKind::Clone(_)));
        if let Some(existing) = around.map(|it| it.id.clone()).filter(|existing| id.is_none_or(|id| id == existing)) {
            if let Some(clone) = find_mut(&mut self.configuration_mut().services, &existing) {
                clone.meta = Meta { is_promotable: is_promotable.then_some(true), ..Meta::default() };
            }
            return options::meta_command(Some(&existing), &meta).iter().try_for_each(|step| self.apply(step));
        }
        let head = if is_promotable { "resource promotable" } else { "resource clone" };
        self.run_command(&words(head, [inner].into_iter().chain(id).map(str::to_owned).chain(joined(&meta))))?;
        let clone = root(&self.configuration().services, inner).map(|it| it.id.clone());
        self.move_last(&clone.unwrap_or_default());
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &str, to: &str) -> Result<(), Omission> {
        self.service(from)?;
        let draft = &mut self.state.draft;
        let name = draft.new_name(Argument { index: 0, text: to })?;
        draft.rename_service(from, &name);
        Ok(())
    }
}
