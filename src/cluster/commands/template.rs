//! `resource template`: shared settings that resources inherit with `resource create ID @TEMPLATE`.
//!
//! Not here: the inheritance rules (`cluster::configuration::template`).

use super::arguments::ArgumentCursor;
use super::create::{self, ResourceBody, name_and_force};
use super::draft::Draft;
use super::error::{CommandError, Inapplicable};
use super::{HandlerOutcome, render, resource};
use crate::configuration::template::Template;

/// Arguments of `resource create` that place, group or clone a resource, and so are refused for templates.
const PLACEMENT_KEYWORDS: [&str; 5] = ["clone", "promotable", "master", "--group", "--with"];

/// Handles the command `resource template create ID AGENT ...`.
pub(super) fn create(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = name_and_force(draft, cursor, "a name for the template")?;
    let name = draft.new_name(id)?;
    let agent_argument = cursor.next("an agent")?;
    if agent_argument.text.starts_with('@') {
        return Err(agent_argument
            .inapplicable(Inapplicable::NotForTemplates("a template must name an agent, not another template")));
    }
    if ["fence_", "stonith:"].iter().any(|begin| agent_argument.text.starts_with(begin)) {
        return Err(agent_argument.inapplicable(Inapplicable::DeviceFromTemplate));
    }
    let agent = create::agent(agent_argument)?;
    let is_bare = cursor.flag("--no-default-ops");
    let mut body = ResourceBody::new(draft, &agent);
    body.expand_exec_agent(agent_argument);
    body.read(cursor)?;
    if let Some(argument) =
        cursor.peek().filter(|argument| PLACEMENT_KEYWORDS.iter().any(|place| argument.text.starts_with(place)))
    {
        return Err(argument.inapplicable(Inapplicable::NotForTemplates(
            "a template never runs; set this on the resources that use it",
        )));
    }
    if !is_bare {
        body.add_default_operations(draft, &format!("every resource that uses {name}"), false);
    }
    let (meta, primitive) = body.finish(agent);
    draft.configuration.templates.push(Template { id: name.clone(), meta, primitive });
    Ok(HandlerOutcome::Changed(format!("the template {name} was created")))
}

/// Handles the command `resource template update ID [NAME=VALUE]... [op ...] [meta ...]`.
pub(super) fn update(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let id = name_and_force(draft, cursor, "a template")?;
    draft.template(id)?;
    resource::change(draft, cursor, id)
}

/// Handles the command `resource template delete ID...`.
pub(super) fn delete(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let ids = cursor.rest("a template")?;
    for id in &ids {
        let users = draft.configuration.heirs(&draft.template(*id)?.id);
        if !users.is_empty() {
            return Err(id.inapplicable(Inapplicable::HasHeirs(users.into_iter().map(str::to_owned).collect())));
        }
        draft.configuration.templates.retain(|template| template.id != id.text);
    }
    Ok(HandlerOutcome::Changed(format!("the template {} was removed", resource::join_arguments(&ids))))
}

/// Handles the command `resource template list`.
pub(super) fn list(draft: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let line = |template: &Template| {
        let users = draft.configuration.heirs(&template.id);
        let users = if users.is_empty() { "no resource".to_owned() } else { users.join(", ") };
        format!("{} ({}): used by {users}", template.id, template.primitive.agent)
    };
    Ok(HandlerOutcome::Text(draft.configuration.templates.iter().map(line).collect::<Vec<_>>().join("\n")))
}

/// Handles the command `resource template config [ID]`.
pub(super) fn show(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let only = match cursor.peek() {
        Some(_) => Some(draft.template(cursor.next("a template")?)?.id.clone()),
        None => None,
    };
    let shown = super::without_secrets(&draft.configuration);
    let is_selected = |template: &Template| only.as_ref().is_none_or(|only| *only == template.id);
    Ok(HandlerOutcome::Text(render::templates(&shown, is_selected).join("\n")))
}

#[cfg(test)]
mod tests {
    use crate::commands::{
        ConfigurationChange, ParsedCommand, difference, load, read, render, replace, without_secrets,
    };
    use crate::configuration::Configuration;

    const CLUSTER: &str = "resource template create site apache port=80 password=sesame meta priority=5
resource create one @site
resource create two @site port=81 op monitor interval=5s --group shop
resource create other Dummy";

    fn cluster() -> Configuration {
        load(&Configuration::default(), CLUSTER).unwrap().configuration
    }

    fn run_commands(lines: &str) -> ConfigurationChange {
        load(&cluster(), lines).unwrap_or_else(|error| panic!("{lines}: {error}"))
    }

    /// The output or error message of a command.
    fn output_of(line: &str) -> String {
        match read(&cluster(), &line.split(' ').map(str::to_owned).collect::<Vec<_>>()) {
            Ok(ParsedCommand::Show(text)) => text.replace("shimai ", ""),
            Ok(other) => panic!("{line}: {other:?}"),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn own_settings_are_stored_separately_from_inherited_ones() {
        for (lines, expected) in [
            ("resource create x @site", "resource create x @site"),
            ("resource create x @site --disabled", "resource create x @site meta target-role=Stopped"),
            ("resource create x @site promotable", "x @site op monitor interval=9s role=Promoted promotable x-clone"),
            ("resource create x @site\nresource promotable x", "x @site promotable x-clone --no-default-ops"),
            ("resource update two port=", "resource create two @site op monitor interval=5s --group shop"),
            (
                "resource template create x Dummy",
                "resource template create x ocf:heartbeat:Dummy op monitor interval=10s",
            ),
            ("resource template create x exec:/x --no-default-ops", "stop='/x stop' --no-default-ops"),
            ("resource template update site port=8080", "port=8080 op monitor interval=10s meta priority=5"),
            ("resource op add site stop timeout=1min", "op monitor interval=10s op stop timeout=1min meta priority=5"),
            ("resource op remove site monitor", "port=80 --no-default-ops meta priority=5"),
            ("resource utilization site cpu=2", "resource utilization site cpu=2"),
            ("resource op defaults timeout=1min", "resource op defaults timeout=1min"),
            (
                "resource template update site meta target-role=Stopped\nresource enable one",
                "one @site meta target-role=Started",
            ),
            (
                "resource template update site meta is-managed=false\nresource manage one",
                "one @site meta is-managed=true",
            ),
            ("resource delete one two\nresource template delete site", "--group shop"),
        ] {
            let after = run_commands(lines).configuration;
            let changed = difference(&cluster(), &after);
            assert!(changed.last().is_some_and(|line| line.ends_with(expected)), "{lines}: {changed:#?}");
            assert_eq!(replace(&after, &render(&without_secrets(&after)).join("\n")).unwrap().configuration, after);
        }
    }

    #[test]
    fn template_changes_give_hints_about_affected_resources() {
        let restarted =
            |id| format!("{id} will be restarted where it is running, or reloaded if its agent supports that");
        assert_eq!(run_commands("resource template update site port=8080").hints, [restarted("one")]);
        assert_eq!(run_commands("resource template update site a=b").hints, [restarted("one"), restarted("two")]);
        assert_eq!(run_commands("resource update one port=80").hints, [""; 0]);
        assert_eq!(
            run_commands("resource op add one monitor interval=1min").hints,
            ["one no longer inherits monitor from its template; add its own with `resource op add`"]
        );
    }

    #[test]
    fn template_listing_shows_users_and_inherited_settings() {
        let site = "resource template create site ocf:heartbeat:apache password='********' port=80 op monitor interval=10s \
                    meta priority=5";
        assert_eq!(output_of("resource template list"), "site (ocf:heartbeat:apache): used by one, two");
        assert_eq!(output_of("resource template config site"), site);
        let two = "resource create two @site port=81 op monitor interval=5s --group shop";
        let inherited = "# two has from site: ocf:heartbeat:apache password='********' meta priority=5";
        assert_eq!(output_of("resource config two"), [site, two, inherited].join("\n"));
        assert!(!output_of("resource config other").contains("site"));
    }

    #[test]
    fn invalid_template_commands_are_refused() {
        for (line, expected) in [
            ("resource create x @sight", "there is no template \"sight\""),
            ("resource create site Dummy", "a template \"site\" already exists"),
            ("resource template create one Dummy", "a resource \"one\" already exists"),
            ("resource template create x @site", "@site: a template must name an agent, not another template"),
            ("resource template create x fence_ipmilan", "fence_ipmilan: fencing devices cannot use templates"),
            ("stonith create x @site", "@site: fencing devices cannot use templates"),
            ("resource template create x Dummy clone", "clone: a template never runs"),
            ("resource template create x Dummy --group shop", "--group: a template never runs"),
            ("resource template create x Dummy meta globally-unique=true", "globally-unique=true"),
            ("resource template create x Dummy op stop stop", "x has two operations stop"),
            ("resource template update one port=1", "there is no template \"one\""),
            ("resource template update site port=1 when defined a", "site: it is a template"),
            ("resource template update site op monitor interval=5s role=Promoted", "two has two operations monitor"),
            ("resource template delete site", "site: it is used by one, two; run `resource delete one two` first"),
            ("resource delete site", "site: it is a template"),
            ("resource clone site", "site: it is a template"),
            ("constraint order site then other", "site: it is a template"),
            ("resource op remove one monitor", "monitor: it comes from the template site"),
        ] {
            assert!(output_of(line).starts_with(expected), "{line}: {}", output_of(line));
        }
    }
}
