//! `config load`: applies a file to the configuration of a running cluster, atomically.
//!
//! A CIB is converted to commands, so it passes the same validation as typed commands. A file cannot change the
//! membership.
//!
//! Not here: reading the file (`cli`), validating against agents (`cluster::commands::catalogue`).

use shimai_model::warning;
use thiserror::Error;

use super::draft::Draft;
use super::{
    CommandError, ConfigurationChange, ConfigurationError, LineError, finish, hazards, render, run_lines, table, text,
};
use crate::cib::CibError;
use crate::cib::import::CibSource;
use crate::configuration::options::{self, PROPERTIES};
use crate::configuration::tree::{all, find};
use crate::configuration::{ClusterOptions, Configuration, Meta, Node};
use crate::scheduler::{effective, is_true};
use crate::xml::Element;
use shimai_model::error_kind::ErrorKind;

/// The prefix of the argument that carries a file's text to the daemon.
pub const TEXT_PREFIX: &str = "--text=";

/// Why a file is not loaded.
#[derive(Debug, Error)]
pub enum ImportError {
    /// A line of the file was refused.
    #[error(transparent)]
    Line(#[from] LineError),
    /// The CIB is invalid or unsupported.
    #[error(transparent)]
    Cib(#[from] CibError),
    /// A command generated from the CIB was refused.
    #[error("{command}: {source}")]
    Command {
        /// The first words of the command.
        command: String,
        /// The reason why the command was refused.
        source: Box<CommandError>,
    },
    /// The CIB has an option that the scheduler supports but no command can express, so it would be lost.
    #[error("{id} has the unsupported option `{option}`; remove it from the file")]
    Unspeakable {
        /// The id of the object that has the option.
        id: String,
        /// The option's name in the CIB.
        option: &'static str,
    },
    /// The resulting configuration is invalid.
    #[error(transparent)]
    Fault(#[from] ConfigurationError),
    /// The file names a node that is not in this cluster.
    #[error("{0} is not a node of this cluster; join it first, or remove it from the file")]
    Stranger(String),
    /// The file has no commands. That is probably a failed copy, and with `--replace` it would stop everything.
    #[error("the file contains no commands")]
    Empty,
}

impl ImportError {
    /// The kind, on which a program can rely.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Line(LineError { source: text::LineErrorKind::Word(error), .. }) => error.kind(),
            Self::Command { source, .. } => source.kind(),
            Self::Stranger(_) => ErrorKind::NotFound,
            _ => ErrorKind::Invalid,
        }
    }
}

/// Applies a text of commands or a CIB to a configuration. With `replaces`, starts from only its nodes.
///
/// # Errors
/// If any part of the text is refused.
pub fn import(before: &Configuration, text: &str, replaces: bool) -> Result<ConfigurationChange, ImportError> {
    import_with(before, text, replaces, |draft, lines| Ok(run_lines(draft, lines).map(|()| Vec::new())?))
}

/// As [`import`]. `run` applies the lines of a text of commands, and returns warnings about them.
pub fn import_with<E: From<ImportError>>(
    before: &Configuration,
    text: &str,
    replaces: bool,
    run: impl FnOnce(&mut Draft, &[(usize, Vec<String>)]) -> Result<Vec<String>, E>,
) -> Result<ConfigurationChange, E> {
    let bare = |node: &Node| Node { name: node.name.clone(), id: node.id.clone(), ..Node::default() };
    let empty = Configuration { nodes: before.nodes.iter().map(bare).collect(), ..Configuration::default() };
    let mut draft = Draft::new(if replaces { &empty } else { before });
    let text = text.trim_start_matches('\u{feff}');
    let warnings = if text.trim_start().starts_with('<') {
        let mut warnings = run_cib(&mut draft, text)?;
        if replaces && !(before.domains.is_empty() && before.policies.is_empty()) {
            warnings.push(warning!(Requested, "WARNING: a CIB has no domains and recovery policies, so those of the cluster end here; a saved CIB has similar constraints and options in their place"));
        }
        warnings
    } else {
        let lines = text::commands(text).map_err(ImportError::from)?;
        let lines: Vec<_> = lines.into_iter().map(|(line, arguments)| (line, without_node_id(arguments))).collect();
        if lines.is_empty() {
            return Err(ImportError::Empty.into());
        }
        run(&mut draft, &lines)?
    };
    let is_unknown_node = |node: &&Node| before.nodes.iter().all(|known| known.name != node.name);
    if let Some(node) = draft.configuration.nodes.iter().find(is_unknown_node) {
        return Err(ImportError::Stranger(node.name.clone()).into());
    }
    // Recompute the hints, because later lines may have made earlier ones obsolete.
    draft.hints = change_hints(before, &draft.configuration);
    draft.hints.extend(warnings);
    if replaces {
        draft.hints.extend(maintenance_warnings(before, &draft.configuration));
    }
    let message = if replaces { "the configuration was replaced" } else { "the file was loaded" };
    Ok(finish(before, draft, message.into()).map_err(ImportError::from)?)
}

/// Applies a CIB, and returns the warnings about it.
fn run_cib(draft: &mut Draft, text: &str) -> Result<Vec<String>, ImportError> {
    let source = CibSource::parse(text)?;
    let mut commands = commands_of_configuration(&source)?;
    for alert in source.element.descendants("alert") {
        commands.extend(commands_of_alert(alert)?);
    }
    for arguments in commands.into_iter().map(without_node_id) {
        table::run_command(draft, &arguments).map_err(|source| ImportError::Command {
            command: arguments[..arguments.len().min(3)].join(" "),
            source: Box::new(source),
        })?;
    }
    Ok(source.warnings.iter().map(ToString::to_string).collect())
}

/// Drops `id=` from `node add`, because members keep the ids that this cluster assigned.
fn without_node_id(mut arguments: Vec<String>) -> Vec<String> {
    if arguments.iter().take(2).eq(["node", "add"]) {
        arguments.retain(|argument| !argument.starts_with("id="));
    }
    arguments
}

fn change_hints(before: &Configuration, after: &Configuration) -> Vec<String> {
    let removed = all(&before.services).into_iter().filter(|it| find(&after.services, &it.id).is_none());
    let known = hazards(before);
    let new = hazards(after).into_iter().filter(|hazard| !known.contains(hazard));
    removed.map(|it| format!("{} was removed", it.id)).chain(new.map(|hazard| hazard.to_string())).collect()
}

/// Warns of each maintenance, standby and disabled resource that ends when `after` replaces the whole configuration. A saved file
/// or an old revision lacks them, and the cluster then starts services on which an operator may be working.
#[must_use]
pub fn maintenance_warnings(before: &Configuration, after: &Configuration) -> Vec<String> {
    let mut warnings = Vec::new();
    if before.options.is_maintained && !after.options.is_maintained {
        warnings.push(warning!(Requested, "WARNING: this ends the maintenance of the cluster; to keep it, run `shimai property set maintenance-mode=true`"));
    }
    for old in &before.nodes {
        let Some(new) = after.nodes.iter().find(|it| it.name == old.name) else { continue };
        let node = &old.name;
        let ends = |flag: &str| has_flag(old, flag) && !has_flag(new, flag);
        if ends("maintenance") {
            warnings.push(warning!(
                Requested,
                "WARNING: this ends the maintenance of {node}; to keep it, run `shimai node maintenance {node}`"
            ));
        }
        if ends("standby") {
            warnings.push(warning!(
                Requested,
                "WARNING: this ends the standby of {node}; to keep it, run `shimai node standby {node}`"
            ));
        }
    }
    let is_unmanaged = |meta: &Meta| meta.is_managed == Some(false) || meta.is_maintained == Some(true);
    for old in all(&before.services) {
        let id = &old.id;
        let Some(new) = find(&after.services, id) else { continue };
        if is_unmanaged(&old.meta) && !is_unmanaged(&new.meta) {
            warnings.push(warning!(
                Requested,
                "WARNING: this lets the cluster manage {id} again; to prevent that, run `shimai resource unmanage {id}`"
            ));
        }
        if effective::disabled(before, id).as_ref() == Some(id) && effective::disabled(after, id).is_none() {
            warnings.push(warning!(
                Requested,
                "WARNING: this enables {id}; to keep it stopped, run `shimai resource disable {id}`"
            ));
        }
    }
    warnings
}

fn has_flag(node: &Node, attribute: &str) -> bool {
    node.attributes.get(attribute).is_some_and(|value| is_true(value))
}

/// The commands for everything in a CIB except its alerts.
pub fn commands_of_configuration(source: &CibSource) -> Result<Vec<Vec<String>>, ImportError> {
    let said = &source.element;
    let configuration = Configuration { options: ClusterOptions::default(), ..source.read()? };
    ensure_expressible(&configuration)?;
    let lines = text::commands(&render(&configuration).join("\n"))?;
    let mut commands: Vec<Vec<String>> = lines.into_iter().map(|(_, arguments)| arguments).collect();
    // Take properties from the XML: the parsed form omits limits and alerts, and does not distinguish defaults from
    // explicit values.
    let is_known =
        |pair: &String| pair.split_once('=').is_some_and(|(name, _)| options::find(PROPERTIES, name).is_some());
    commands.extend(
        pairs(said, "crm_config").into_iter().filter(is_known).map(|pair| vec!["property".into(), "set".into(), pair]),
    );
    Ok(commands)
}

fn ensure_expressible(configuration: &Configuration) -> Result<(), ImportError> {
    let colocations = configuration.colocations.iter().flat_map(|it| {
        let id = it.id.as_str();
        [it.attribute.as_ref().map(|_| (id, "node-attribute")), it.has_say.map(|_| (id, "influence"))]
    });
    let metas = all(&configuration.services).into_iter().map(|it| (it.id.as_str(), &it.meta));
    let metas = metas.chain(configuration.templates.iter().map(|it| (it.id.as_str(), &it.meta)));
    let metas = metas.chain(configuration.meta_rules.iter().map(|it| ("a rule", &it.meta)));
    let metas = metas.chain([("rsc_defaults", &configuration.defaults)]);
    let loose = metas.filter(|(_, meta)| meta.is_together == Some(false)).map(|(id, _)| (id, "collocated"));
    let first = colocations.flatten().chain(loose).next();
    first.map_or(Ok(()), |(id, option)| Err(ImportError::Unspeakable { id: id.to_owned(), option }))
}

/// The commands for one `<alert>` of a CIB, with its recipients.
pub fn commands_of_alert(alert: &Element) -> Result<Vec<Vec<String>>, CibError> {
    let recipients = alert.descendants("recipient");
    let finer = recipients.iter().flat_map(|recipient| &recipient.children);
    if let Some(element) = finer.chain(alert.descendants("attribute")).chain(alert.descendants("rule")).next() {
        return Err(CibError::Element { line: element.line, element: element.name.clone(), id: " in an alert".into() });
    }
    let said = |element: &Element, name: &str| format!("{name}={}", element.attribute(name).unwrap_or_default());
    let mut meta = pairs(alert, "meta_attributes");
    if let Some(select) = alert.child("select") {
        let kinds: Vec<&str> = select.children.iter().map(|kind| kind.name.trim_start_matches("select_")).collect();
        meta.push(format!("kinds={}", kinds.join(",")));
    }
    let mut create = vec!["alert".into(), "create".into(), said(alert, "path"), said(alert, "id")];
    for (section, pairs) in [("options", pairs(alert, "instance_attributes")), ("meta", meta)] {
        create.extend((!pairs.is_empty()).then(|| section.to_owned()));
        create.extend(pairs);
    }
    let id = alert.attribute("id").unwrap_or_default();
    let add = |it: &Element| {
        ["alert", "recipient", "add", id, &said(it, "value"), &said(it, "id")].map(str::to_owned).to_vec()
    };
    Ok(std::iter::once(create).chain(recipients.into_iter().map(add)).collect())
}

/// All options in the child sets with the tag `name`, as `NAME=VALUE`.
fn pairs(element: &Element, name: &str) -> Vec<String> {
    let found = element.children.iter().filter(|child| child.name == name).flat_map(|set| set.descendants("nvpair"));
    found.filter_map(|pair| Some(format!("{}={}", pair.attribute("name")?, pair.attribute("value")?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::Native;
    use crate::cib;
    use crate::commands::{difference, load, mask_secret_arguments};

    fn cluster() -> Configuration {
        let text = "node add a id=7\nnode add b id=8\nnode add c id=9\nproperty set stonith-enabled=false\nresource create old Dummy";
        load(&Configuration::default(), text).unwrap().configuration
    }

    #[test]
    fn saved_configuration_replaces_that_of_another_cluster() {
        let more = "domain remove west\nproperty set batch-limit=3\nalert update mail options a=b meta kinds=nodes";
        let saved = load(&Configuration::default(), &format!("{}{more}", table::SAMPLE)).unwrap().configuration;
        for text in [render(&saved).join("\n"), cib::write(&saved)] {
            let change = import(&cluster(), &text, true).unwrap();
            let expected = Configuration { nodes: cluster().nodes, ..saved.clone() };
            assert_eq!(difference(&expected, &change.configuration), [""; 0]);
            assert_eq!(change.hints[0], "old was removed");
        }
    }

    #[test]
    fn every_agent_and_property_survives_save_and_load_in_both_formats() {
        let mut lines = Vec::from_iter(Native::all().map(|it| format!("resource create my-{0} {0}", it.name())));
        let others =
            ["ocf:shimai:volume", "ocf:heartbeat:exec", "systemd:a@b", "lsb:a", "service:a", "nagios:check_tcp"];
        lines.extend(others.iter().zip(1..).map(|(agent, number)| format!("resource create r{number} {agent}")));
        lines.push(
            "resource template create t vip\nstonith create f fence_ipmilan\nstonith create p poison-pill disks=/dev/x"
                .into(),
        );
        let mut saved = load(&cluster(), &lines.join("\n")).unwrap().configuration;
        for row in PROPERTIES {
            let values = ["freeze", "true", "off", "7s", "3", "balanced", "/bin/test -e up", "192.0.2.1,::1"];
            assert!(values.into_iter().any(|value| (row.set)(&mut saved, value).is_some()), "{}", row.name);
        }
        let xml = cib::write(&saved);
        let of_earlier_releases = xml.replace(" provider=\"shimai-builtin\"", "");
        assert_ne!(xml, of_earlier_releases);
        for text in [render(&saved).join("\n"), xml, of_earlier_releases] {
            assert_eq!(difference(&saved, &import(&cluster(), &text, true).unwrap().configuration), [""; 0], "{text}");
        }
    }

    #[test]
    fn replacement_warns_of_the_maintenance_that_it_ends() {
        let saved = render(&cluster()).join("\n");
        for (command, expected) in [
            ("property set maintenance-mode=true", "maintenance of the cluster"),
            ("node maintenance a", "maintenance of a"),
            ("node standby b", "standby of b"),
            ("resource unmanage old", "manage old again"),
            ("resource disable old", "enables old"),
        ] {
            let before = load(&cluster(), command).unwrap().configuration;
            let hints = import(&before, &saved, true).unwrap().hints;
            assert!(hints.iter().any(|hint| hint.contains(expected)), "{command}: {hints:?}");
            assert_eq!(maintenance_warnings(&before, &before), [""; 0]);
        }
    }

    #[test]
    fn importing_a_cib_template_adds_only_it_and_its_resource() {
        let text = r#"<configuration><resources><template id="t" class="ocf" provider="heartbeat" type="nginx"/>
            <primitive id="web" template="t"/></resources></configuration>"#;
        let added = difference(&cluster(), &import(&cluster(), text, false).unwrap().configuration);
        let template = "+ shimai resource template create t ocf:heartbeat:nginx --no-default-ops";
        assert_eq!(added, [template, "+ shimai resource create web @t"]);
    }

    #[test]
    fn unsupported_template_is_merged_into_its_resources() {
        let set = |rule: &str, value: &str| {
            format!(
                "<instance_attributes id='i'>{rule}<nvpair id='n' name='port' value='{value}'/></instance_attributes>"
            )
        };
        let rule = "<rule id='r' score='1'><expression id='e' attribute='a' operation='defined'/></rule>";
        let user = "<primitive id='x' template='t'/>";
        for (class, said, service, expected) in [
            ("stonith", set("", "1"), user.to_owned(), "stonith create x y port=1"),
            ("lsb", set(rule, "1"), user.to_owned(), "resource update x port=1 when"),
            // A group's parameters become its members' own, and would then override the template.
            ("lsb", set("", "1"), format!("<group id='g'>{}{user}</group>", set("", "2")), "create x lsb:y port=1"),
        ] {
            let text = format!(
                "<configuration><resources><template id='t' class='{class}' type='y'>{said}</template>{service}</resources></configuration>"
            );
            let shown = render(&import(&cluster(), &text, false).unwrap().configuration).join("\n");
            assert!(shown.contains(expected) && !shown.contains('@'), "{shown}");
        }
    }

    #[test]
    fn cib_round_trip_keeps_templates_except_for_resources_with_a_policy() {
        let text = "resource template create t Dummy a=1 op stop timeout=1min meta priority=1\nresource utilization t cpu=1\n\
                    resource create x @t a=2 op monitor interval=3s --group g\nresource create y @t clone";
        let saved = load(&cluster(), text).unwrap().configuration;
        assert_eq!(import(&cluster(), &cib::write(&saved), true).unwrap().configuration, saved);
        let saved = load(&saved, "service recovery g disable").unwrap().configuration;
        let again = import(&cluster(), &cib::write(&saved), true).unwrap().configuration;
        assert_eq!(again.heirs("t"), ["y"]);
        assert_eq!(again.written_out(), crate::configuration::domain::compile(&saved));
    }

    #[test]
    fn cib_option_without_a_command_is_refused() {
        let loose = "<meta_attributes id='m'><nvpair id='n' name='collocated' value='false'/></meta_attributes>";
        for (meta, constraint, why) in [
            (loose, "", "g has the unsupported option `collocated`"),
            ("", "node-attribute='rack'", "t has the unsupported option `node-attribute`"),
            ("", "influence='false'", "t has the unsupported option `influence`"),
        ] {
            let agent = "class='ocf' provider='heartbeat' type='Dummy'";
            let text = format!(
                "<configuration><resources><group id='g'>{meta}<primitive id='x' {agent}/></group><primitive id='y' {agent}/>\
                 </resources><constraints><rsc_colocation id='t' rsc='y' with-rsc='g' score='1' {constraint}/></constraints></configuration>"
            );
            let error = import(&cluster(), &text, false).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn multi_line_value_survives_save_and_load() {
        let saved = import(&cluster(), "resource create x exec monitor='true\nfalse'", false).unwrap().configuration;
        assert_eq!(import(&cluster(), &render(&saved).join("\n"), true).unwrap().configuration, saved);
    }

    #[test]
    fn invalid_file_is_refused_with_a_reason() {
        for (text, why) in [
            ("# nothing\n", "no command"),
            ("node add z", "z is not a node"),
            ("node standby a\nconfig load x", "line 2"),
            ("<cib/>", "`cib`"),
        ] {
            let error = import(&cluster(), text, true).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn loaded_file_text_is_omitted_from_displayed_commands() {
        assert_eq!(mask_secret_arguments(&["load".into(), format!("{TEXT_PREFIX}a password=b")]), ["load"]);
    }
}
