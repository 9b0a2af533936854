//! Pacemaker's low-level tools, and the tools of other cluster managers, where a script calls them.

use std::collections::BTreeMap;

use super::paste::program;
use super::step::{ImportStep, Removal, SourceTool, command, pair, unsupported};
use super::{crm, options};

/// The options of a command, in the syntax of `getopt_long`.
struct GetoptOptions<'a>(&'a [&'a str]);

impl<'a> GetoptOptions<'a> {
    fn has(&self, names: &[&str]) -> bool {
        self.0.iter().any(|word| names.contains(&word.split('=').next().unwrap_or(word)))
    }

    fn value(&self, names: &[&str]) -> Option<&'a str> {
        self.0.iter().enumerate().find_map(|(at, word)| {
            names.iter().find_map(|name| match word.strip_prefix(name)? {
                "" => self.0.get(at + 1).copied(),
                rest if name.starts_with("--") => rest.strip_prefix('='),
                rest => Some(rest),
            })
        })
    }
}

/// `input` is the standard input, and `files` has the files that the script wrote.
pub(super) fn steps(
    name: &str,
    words: &[&str],
    input: Option<String>,
    files: &BTreeMap<String, String>,
) -> Vec<ImportStep> {
    let options = GetoptOptions(words);
    let is_changing = |prefixes: &[&str]| words.iter().any(|word| prefixes.iter().any(|it| word.starts_with(it)));
    let steps = match name {
        "crm_attribute" => attribute(&options, None),
        "crm_standby" => attribute(&options, Some("standby")),
        "crm_resource" => resource(&options),
        "cibadmin" => cibadmin(&options, input, files),
        "stonith_admin" if is_changing(&["-R", "-D", "-r", "-d", "--register", "--deregister"]) => None,
        "crm_ticket" if is_changing(&["-g", "-r", "--grant", "--revoke"]) => None,
        "ccs" if is_changing(&["--add", "--set", "--rm", "--create"]) => {
            Some(vec![ImportStep::LeftOut("ccs is not supported; import the cluster.conf that it writes".into())])
        }
        _ => Some(Vec::new()),
    };
    steps.unwrap_or_else(|| vec![ImportStep::from(unsupported(name))])
}

/// `None` if the command changes something that cannot be translated.
fn attribute(options: &GetoptOptions<'_>, fixed_name: Option<&str>) -> Option<Vec<ImportStep>> {
    let deleted = options.has(&["-D", "--delete", "--delete-attr"]).then_some("");
    let Some(value) = options.value(&["-v", "--update", "--attr-value"]).or(deleted) else { return Some(Vec::new()) };
    let lifetime = options.value(&["-l", "--lifetime"]);
    let section = options.value(&["-t", "--type"]);
    if lifetime == Some("reboot") || section == Some("status") {
        return Some(vec![ImportStep::Warning(
            "an attribute that lasts until the node restarts is not imported".into(),
        )]);
    }
    let name = fixed_name.or(options.value(&["-n", "--name", "--attr-name"]))?;
    let pairs = [pair(name, value)];
    Some(match (options.value(&["-N", "--node", "-U", "--node-uname"]), section) {
        (_, Some("rsc_defaults")) => options::meta_command(None, &pairs),
        (_, Some("op_defaults")) => options::operation_defaults(&pairs),
        (_, Some("crm_config")) => options::properties(&pairs),
        (None, None) if lifetime.is_none() && fixed_name.is_none() => options::properties(&pairs),
        (Some(node), None | Some("nodes")) => {
            let kind = if options.has(&["-z", "--utilization"]) { "utilization" } else { "attribute" };
            vec![command("node", [kind, node, &format!("{name}={value}")])]
        }
        _ => return None,
    })
}

fn resource(options: &GetoptOptions<'_>) -> Option<Vec<ImportStep>> {
    let id = options.value(&["-r", "--resource"]);
    let node = options.value(&["-N", "--node", "-H", "--host", "--host-uname"]);
    let set = options.value(&["-p", "--set-parameter"]).map(|name| (name, options.value(&["-v", "--parameter-value"])));
    let deleted = options.value(&["-d", "--delete-parameter"]).map(|name| (name, Some("")));
    let is_promoted = options.has(&["--master", "--promoted"]);
    let moves = options.has(&["-M", "--move", "--migrate"]);
    let bans = options.has(&["-B", "--ban"]);
    Some(match (set.or(deleted), node) {
        (Some((name, value)), _) if options.has(&["-m", "--meta"]) => {
            options::meta_command(Some(id?), &[pair(name, value?)])
        }
        (Some((name, value)), _) => {
            let verb = if options.has(&["-z", "--utilization"]) { "utilization" } else { "update" };
            vec![command("resource", [verb, id?, &format!("{name}={}", value?)])]
        }
        _ if (moves || bans) && options.has(&["-u", "--lifetime"]) => {
            vec![ImportStep::Warning(format!("the move of {} expires, and is not imported", id?))]
        }
        (_, Some(node)) if moves => crm::pin(id?, node, is_promoted),
        _ if moves || bans => {
            vec![command("resource ban", [id?].into_iter().chain(node).chain(is_promoted.then_some("--promoted")))]
        }
        _ if options.has(&["-U", "--clear", "--un-move", "--un-migrate"]) => {
            vec![command("resource clear", [id?].into_iter().chain(node))]
        }
        _ if options.has(&["-D", "--delete"]) => vec![ImportStep::Remove(Removal::Id(id?.into(), SourceTool::Pcs))],
        _ if options.has(&["-S", "--set-property"]) => return None,
        _ => Vec::new(),
    })
}

fn cibadmin(
    options: &GetoptOptions<'_>,
    input: Option<String>,
    files: &BTreeMap<String, String>,
) -> Option<Vec<ImportStep>> {
    if options.has(&["-E", "--erase"]) {
        return Some(vec![ImportStep::Remove(Removal::All)]);
    }
    let letters = options.0.iter().filter(|word| !word.starts_with("--")).filter_map(|word| word.strip_prefix('-'));
    let letters: String = letters.filter(|letters| letters.len() <= 3).collect();
    let adds = letters.contains(['C', 'R', 'U']) || options.has(&["--create", "--replace", "--update"]);
    if !adds {
        let changes =
            letters.contains(['M', 'D', 'd', 'P']) || options.has(&["--modify", "--delete", "--delete-all", "--patch"]);
        return (!changes).then(Vec::new);
    }
    let file = options.value(&["-x", "--xml-file"]);
    let text = options.value(&["-X", "--xml-text"]).map(str::to_owned).or(input);
    match text.or_else(|| files.get(program(file?)).cloned()) {
        Some(text) => Some(super::xml::fragment(&text)?.into_iter().map(|(_, step)| step).collect()),
        None => Some(vec![ImportStep::Include(file?.into())]),
    }
}
