//! corosync.conf(5) and keepalived.conf(5): lines of words, in blocks with braces. Of the first we want the members, of the second the addresses.

use super::{Step, Steps, command, membership};

/// Either has four at most.
const DEPTH_MAX: usize = 16;

#[derive(Default)]
struct Block<'a> {
    line: usize,
    words: Vec<&'a str>,
    inner: Vec<Block<'a>>,
}

impl<'a> Block<'a> {
    fn parse(text: &'a str) -> Result<Self, (usize, &'static str)> {
        let (mut outer, mut open) = (Vec::<Self>::new(), Self::default());
        for (line, text) in (1..).zip(text.lines()) {
            for piece in text.split(['#', '!']).next().unwrap_or_default().split_inclusive(['{', '}']) {
                let words: Vec<&str> = piece.trim_end_matches(['{', '}']).split_whitespace().collect();
                open.inner.extend((!words.is_empty()).then_some(Self { line, words, inner: Vec::new() }));
                if piece.ends_with('{') {
                    let named = open.inner.pop().filter(|_| outer.len() < DEPTH_MAX);
                    outer.push(std::mem::replace(
                        &mut open,
                        named.ok_or((line, "this block has no name, or lies too deep"))?,
                    ));
                } else if piece.ends_with('}') {
                    let closed = std::mem::replace(&mut open, outer.pop().ok_or((line, "this brace closes nothing"))?);
                    open.inner.push(closed);
                }
            }
        }
        if outer.is_empty() { Ok(open) } else { Err((open.line, "this block has no end")) }
    }

    fn name(&self) -> &'a str {
        self.words[0].trim_end_matches(':')
    }

    fn all(&self, name: &str) -> impl Iterator<Item = &Self> {
        self.inner.iter().filter(move |block| block.name() == name)
    }

    fn value(&self, name: &str) -> Option<&'a str> {
        self.all(name).next()?.words.get(1).copied()
    }
}

pub(super) fn steps(text: &str) -> Steps {
    let file = match Block::parse(text) {
        Ok(file) => file,
        Err((line, why)) => return vec![(line, Step::LeftOut(why.into()))],
    };
    let mut steps = Vec::new();
    for block in &file.inner {
        let of = |step| (block.line, step);
        match block.name() {
            "nodelist" => steps.extend(members(block, file.all("totem").find_map(|it| it.value("cluster_name")))),
            "vrrp_instance" => steps.extend(instance(block).into_iter().map(of)),
            "virtual_server" => {
                steps.push(of(Step::Note("keepalived goes on balancing; its HTTP_GET can ask /health".into())))
            }
            name @ ("include" | "vrrp_sync_group") => {
                steps.push(of(Step::LeftOut(format!("`{name}` is not followed"))))
            }
            _ => {}
        }
    }
    steps
}

fn members(list: &Block<'_>, cluster: Option<&str>) -> Steps {
    let members = list.all("node").map(|node| {
        let rings =
            node.inner.iter().filter(|it| it.name().ends_with("_addr")).filter_map(|it| it.words.get(1).copied());
        let name = node.value("name").or(node.value("ring0_addr")).unwrap_or_default();
        (name, rings.collect(), node.value("quorum_votes").unwrap_or("1"))
    });
    membership(list.line, cluster.unwrap_or("NAME"), &members.collect::<Vec<_>>())
}

/// A group with a `vip` for each address.
fn instance(block: &Block<'_>) -> Vec<Step> {
    let (group, mut steps) = (block.words.get(1).copied().unwrap_or_default(), Vec::new());
    let lists = block.inner.iter().filter(|it| it.name().starts_with("virtual_ipaddress"));
    for (number, address) in (1..).zip(lists.flat_map(|list| &list.inner)) {
        let after = |name: &str| address.words.iter().copied().skip_while(|word| *word != name).nth(1);
        let label = after("label").and_then(|label| label.rsplit(':').next());
        let interface = after("dev").or(block.value("interface"));
        let pairs = [
            ("address", Some(address.words[0])),
            ("interface", interface),
            ("label", label),
            ("broadcast", after("brd")),
        ];
        let pairs = pairs.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?)));
        let words = [format!("{group}-{number}"), "vip".into()].into_iter().chain(pairs);
        steps.push(command("resource create", words.chain(["--group".into(), group.into()])));
    }
    if block.inner.iter().any(|it| it.name().starts_with("notify") || it.name().starts_with("track_")) {
        steps.push(Step::Note(format!(
            "what the scripts of {group} start and watch: shimai resource create … --group {group}"
        )));
    }
    steps.extend(
        block.all("virtual_routes").map(|_| Step::LeftOut("for virtual_routes take ocf:heartbeat:Route".into())),
    );
    steps.push(Step::Note(format!(
        "for the priorities of {group}: shimai constraint location {group} prefers NODE=100"
    )));
    steps
}
