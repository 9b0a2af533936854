//! The syntax of corosync.conf(5) and keepalived.conf(5): lines of words, in blocks with braces.

use super::keepalived;
use super::step::{ImportStep, ImportSteps, MemberDefinition, at, membership};

/// Either format has four levels at most.
const DEPTH_MAX: usize = 16;

/// The blocks by which the two formats are recognized.
const KNOWN: [&str; 7] =
    ["totem", "nodelist", "quorum", "vrrp_instance", "vrrp_sync_group", "vrrp_script", "virtual_server"];

/// A line, with the lines in the braces after it.
#[derive(Default)]
pub(super) struct ConfigBlock<'a> {
    pub(super) line: usize,
    pub(super) words: Vec<&'a str>,
    pub(super) children: Vec<ConfigBlock<'a>>,
}

/// Splits a line into words and braces. A quoted string is one word, and `#` or `!` starts a comment.
fn tokens(line: &str) -> Vec<&str> {
    let mut found = Vec::new();
    let mut rest = line.trim_start();
    while !rest.is_empty() && !rest.starts_with(['#', '!']) {
        let length = match rest.as_bytes()[0] {
            b'{' | b'}' => 1,
            quote @ (b'"' | b'\'') => {
                rest.rfind(char::from(quote)).filter(|end| *end > 0).map_or(rest.len(), |end| end + 1)
            }
            _ if rest.starts_with("${") => rest.find(char::is_whitespace).unwrap_or(rest.len()),
            _ => rest.find(|it: char| it.is_whitespace() || "{}#!".contains(it)).unwrap_or(rest.len()),
        };
        found.push(&rest[..length]);
        rest = rest[length..].trim_start();
    }
    found
}

impl<'a> ConfigBlock<'a> {
    /// With `is_embedded`, the lines outside the known blocks are skipped.
    fn parse(text: &'a str, is_embedded: bool) -> Result<Self, (usize, &'static str)> {
        let mut outer = Vec::<Self>::new();
        let mut open = Self::default();
        for (line, text) in (1..).zip(text.lines()) {
            if is_embedded && outer.is_empty() && !starts_block(text) {
                continue;
            }
            for piece in tokens(text).split_inclusive(|token| ["{", "}"].contains(token)) {
                let words: Vec<&str> =
                    piece.iter().filter(|it| !["{", "}"].contains(it)).map(|it| it.trim_matches('"')).collect();
                open.children.extend((!words.is_empty()).then_some(Self { line, words, children: Vec::new() }));
                if piece.ends_with(&["{"]) {
                    let named = open.children.pop().filter(|_| outer.len() < DEPTH_MAX);
                    outer.push(std::mem::replace(
                        &mut open,
                        named.ok_or((line, "this block has no name, or is nested too deeply"))?,
                    ));
                } else if piece.ends_with(&["}"]) {
                    let closed = std::mem::replace(&mut open, outer.pop().ok_or((line, "unmatched closing brace"))?);
                    open.children.push(closed);
                }
            }
        }
        if outer.is_empty() { Ok(open) } else { Err((open.line, "this block is not closed")) }
    }

    pub(super) fn name(&self) -> &'a str {
        self.words[0].split(':').next().unwrap_or_default()
    }

    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &Self> {
        self.children.iter().filter(move |block| block.name() == name)
    }

    /// The word after the name. corosync.conf needs no blank after its colon.
    pub(super) fn argument(&self) -> Option<&'a str> {
        self.words[0].split_once(':').map(|it| it.1).filter(|it| !it.is_empty()).or(self.words.get(1).copied())
    }

    pub(super) fn value(&self, name: &str) -> Option<&'a str> {
        self.all(name).next()?.argument()
    }
}

fn starts_block(line: &str) -> bool {
    let tokens = tokens(line);
    tokens.first().is_some_and(|first| KNOWN.contains(first)) && tokens.contains(&"{")
}

/// Whether the text has a block of corosync.conf or keepalived.conf.
pub(super) fn is_present(text: &str) -> bool {
    text.lines()
        .any(|line| starts_block(line) || matches!(tokens(line)[..], ["totem" | "nodelist"] | ["vrrp_instance", _]))
}

/// With `is_embedded`, the blocks stand among commands and their output.
pub(super) fn steps(text: &str, is_embedded: bool) -> ImportSteps {
    let file = match ConfigBlock::parse(text, is_embedded) {
        Ok(file) => file,
        Err((line, why)) => return vec![(line, ImportStep::LeftOut(why.into()))],
    };
    let mut steps = corosync(&file);
    steps.extend(dropped_rings(text, &file));
    steps.extend(keepalived::steps(&file));
    steps
}

/// The lines with a node's addresses, in the order of the rings.
fn rings<'a, 'b>(node: &'b ConfigBlock<'a>) -> Vec<&'b ConfigBlock<'a>> {
    let mut rings: Vec<_> = node.children.iter().filter(|it| it.name().ends_with("_addr")).collect();
    rings.sort_by_key(|ring| ring.name().rsplit("ring").next());
    rings
}

/// Warns of each ring address that no node has got, such as one behind a pasted note or outside its block.
fn dropped_rings(text: &str, file: &ConfigBlock<'_>) -> ImportSteps {
    let nodes = file.all("nodelist").flat_map(|list| list.all("node"));
    let mut read: Vec<usize> = nodes.flat_map(rings).map(|ring| ring.line).collect();
    read.sort_unstable();
    let is_dropped = |(line, text): &(usize, &str)| {
        let text = text.split('#').next().unwrap_or_default().to_ascii_lowercase();
        let is_key = |rest: &&str| rest.trim_start_matches(|it: char| it.is_ascii_digit()).starts_with("_addr");
        let count = read.partition_point(|it| it <= line) - read.partition_point(|it| it < line);
        text.split("ring").skip(1).filter(is_key).count() > count
    };
    let warning = "a ring address in this line is dropped; put it on a line of its own, in the block of its node";
    (1..).zip(text.lines()).filter(is_dropped).map(|(line, _)| (line, ImportStep::Warning(warning.into()))).collect()
}

fn corosync(file: &ConfigBlock<'_>) -> ImportSteps {
    let cluster = file.all("totem").find_map(|it| it.value("cluster_name")).unwrap_or("NAME");
    let mut steps = ImportSteps::new();
    for list in file.all("nodelist") {
        let members = list.all("node").map(|node| MemberDefinition {
            name: node.value("name").or(node.value("ring0_addr")).unwrap_or_default(),
            addresses: rings(node).into_iter().map(|ring| ring.argument().unwrap_or_default()).collect(),
            votes: node.value("quorum_votes").unwrap_or("1"),
        });
        steps.extend(at(list.line, membership(cluster, &members.collect::<Vec<_>>())));
    }
    // Corosync 1 lists only addresses, and with multicast nothing at all.
    if let Some(totem) = file.all("totem").next().filter(|_| steps.is_empty()) {
        let warning =
            "corosync.conf has no nodelist: create the cluster with `shimai cluster init` and `shimai cluster join`";
        steps.push((totem.line, ImportStep::Warning(warning.into())));
    }
    for device in file.all("quorum").flat_map(|quorum| quorum.all("device")) {
        let warning = "for a quorum device, add a third member: shimai cluster join --arbiter";
        steps.push((device.line, ImportStep::Warning(warning.into())));
        let warning = "the heuristics are not imported; set the property quorum-exec or quorum-ping";
        steps.extend(device.all("heuristics").map(|it| (it.line, ImportStep::Warning(warning.into()))));
    }
    steps
}
