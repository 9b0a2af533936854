//! `resource template`: shared settings that resources inherit with `resource create ID @TEMPLATE`.
//!
//! Not here: the inheritance rules (`cluster::template`).

use super::create::{self, Body, forcible};
use super::draft::Draft;
use super::error::{Unfit, WordError};
use super::phrase::Phrase;
use super::{Outcome, render, resource};
use crate::template::Template;

/// Arguments of `resource create` that place, group or clone a resource, and so are refused for templates.
const PLACES: [&str; 5] = ["clone", "promotable", "master", "--group", "--with"];

/// `resource template create ID AGENT ...`
pub(super) fn create(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let id = forcible(draft, phrase, "a name for the template")?;
    let name = draft.fresh(id)?;
    let spelled = phrase.next("an agent")?;
    if spelled.text.starts_with('@') {
        return Err(spelled.unfit(Unfit::NotForTemplates("a template must name an agent, not another template")));
    }
    if ["fence_", "stonith:"].iter().any(|begin| spelled.text.starts_with(begin)) {
        return Err(spelled.unfit(Unfit::DeviceFromTemplate));
    }
    let agent = create::agent(spelled)?;
    let is_bare = phrase.flag("--no-default-ops");
    let mut body = Body::new(draft, &agent);
    body.take_program(spelled);
    body.read(phrase)?;
    if let Some(word) = phrase.peek().filter(|word| PLACES.iter().any(|place| word.text.starts_with(place))) {
        return Err(word.unfit(Unfit::NotForTemplates("a template never runs; set this on the resources that use it")));
    }
    if !is_bare {
        body.add_usual(draft, &format!("every resource that uses {name}"), false);
    }
    let (meta, primitive) = body.finish(agent);
    draft.configuration.templates.push(Template { id: name.clone(), meta, primitive });
    Ok(Outcome::Changed(format!("the template {name} was created")))
}

/// `resource template update ID [NAME=VALUE]... [op ...] [meta ...]`
pub(super) fn update(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let id = forcible(draft, phrase, "a template")?;
    draft.template(id)?;
    resource::change(draft, phrase, id)
}

/// `resource template delete ID...`
pub(super) fn delete(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let ids = phrase.rest("a template")?;
    for id in &ids {
        let heirs = draft.configuration.heirs(&draft.template(*id)?.id);
        if !heirs.is_empty() {
            return Err(id.unfit(Unfit::HasHeirs(heirs.into_iter().map(str::to_owned).collect())));
        }
        draft.configuration.templates.retain(|template| template.id != id.text);
    }
    Ok(Outcome::Changed(format!("the template {} was removed", resource::list(&ids))))
}

/// `resource template list`
pub(super) fn list(draft: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let line = |template: &Template| {
        let heirs = draft.configuration.heirs(&template.id);
        let heirs = if heirs.is_empty() { "no resource".to_owned() } else { heirs.join(", ") };
        format!("{} ({}): used by {heirs}", template.id, template.primitive.agent)
    };
    Ok(Outcome::Text(draft.configuration.templates.iter().map(line).collect::<Vec<_>>().join("\n")))
}

/// `resource template config [ID]`
pub(super) fn show(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let only = match phrase.peek() {
        Some(_) => Some(draft.template(phrase.next("a template")?)?.id.clone()),
        None => None,
    };
    let shown = render::without_secrets(&draft.configuration);
    let is_meant = |template: &Template| only.as_ref().is_none_or(|only| *only == template.id);
    Ok(Outcome::Text(render::templates(&shown, is_meant).join("\n")))
}

#[cfg(test)]
mod tests {
    use crate::configuration::Configuration;
    use crate::words::{Change, Command, difference, load, read, render, replace, without_secrets};

    const CLUSTER: &str = "resource template create site apache port=80 password=sesame meta priority=5
resource create one @site
resource create two @site port=81 op monitor interval=5s --group shop
resource create other Dummy";

    fn cluster() -> Configuration {
        load(&Configuration::default(), CLUSTER).unwrap().configuration
    }

    fn typed(lines: &str) -> Change {
        load(&cluster(), lines).unwrap_or_else(|error| panic!("{lines}: {error}"))
    }

    /// The output or error message of a command.
    fn said(line: &str) -> String {
        match read(&cluster(), &line.split(' ').map(str::to_owned).collect::<Vec<_>>()) {
            Ok(Command::Show(text)) => text.replace("shimai ", ""),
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
            let after = typed(lines).configuration;
            let changed = difference(&cluster(), &after);
            assert!(changed.last().is_some_and(|line| line.ends_with(expected)), "{lines}: {changed:#?}");
            assert_eq!(replace(&after, &render(&without_secrets(&after)).join("\n")).unwrap().configuration, after);
        }
    }

    #[test]
    fn template_changes_give_hints_about_affected_resources() {
        let restarted =
            |id| format!("{id} will be restarted where it is running, or reloaded if its agent supports that");
        assert_eq!(typed("resource template update site port=8080").hints, [restarted("one")]);
        assert_eq!(typed("resource template update site a=b").hints, [restarted("one"), restarted("two")]);
        assert_eq!(typed("resource update one port=80").hints, [""; 0]);
        assert_eq!(
            typed("resource op add one monitor interval=1min").hints,
            ["one no longer inherits monitor from its template; add its own with `resource op add`"]
        );
    }

    #[test]
    fn template_listing_shows_users_and_inherited_settings() {
        let site = "resource template create site ocf:heartbeat:apache password='********' port=80 op monitor interval=10s \
                    meta priority=5";
        assert_eq!(said("resource template list"), "site (ocf:heartbeat:apache): used by one, two");
        assert_eq!(said("resource template config site"), site);
        let two = "resource create two @site port=81 op monitor interval=5s --group shop";
        let inherited = "# two has from site: ocf:heartbeat:apache password='********' meta priority=5";
        assert_eq!(said("resource config two"), [site, two, inherited].join("\n"));
        assert!(!said("resource config other").contains("site"));
    }

    #[test]
    fn invalid_template_commands_are_refused() {
        for (line, expected) in [
            ("resource create x @sight", "\"sight\" is not a valid template"),
            ("resource create site Dummy", "a template \"site\" already exists"),
            ("resource template create one Dummy", "a resource \"one\" already exists"),
            ("resource template create x @site", "@site: a template must name an agent, not another template"),
            ("resource template create x fence_ipmilan", "fence_ipmilan: fencing devices cannot use templates"),
            ("stonith create x @site", "@site: fencing devices cannot use templates"),
            ("resource template create x Dummy clone", "clone: a template never runs"),
            ("resource template create x Dummy --group shop", "--group: a template never runs"),
            ("resource template create x Dummy meta globally-unique=true", "globally-unique=true"),
            ("resource template create x Dummy op stop stop", "x has two operations stop"),
            ("resource template update one port=1", "\"one\" is not a valid template"),
            ("resource template update site port=1 when defined a", "site: it is a template"),
            ("resource template update site op monitor interval=5s role=Promoted", "two has two operations monitor"),
            ("resource template delete site", "site: it is used by one, two; run `resource delete one two` first"),
            ("resource delete site", "site: it is a template"),
            ("resource clone site", "site: it is a template"),
            ("constraint order site then other", "site: it is a template"),
            ("resource op remove one monitor", "monitor: it comes from the template site"),
        ] {
            assert!(said(line).starts_with(expected), "{line}: {}", said(line));
        }
    }
}
