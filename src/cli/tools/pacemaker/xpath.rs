//! `cibadmin --query --xpath`: selects elements of the CIB.

use shimai_pacemaker::agent_tools::ToolOutput;
use uppsala::XPathEvaluator;
use uppsala::xpath::XPathValue;

use super::{failure, success};

/// Pacemaker's exit code for an expression that is invalid or matches nothing.
const EXIT_NO_SUCH: u8 = 105;

/// Prints the matching elements as Pacemaker does: a single match alone, and several inside `<xpath-query>`.
pub(super) fn select(cib: &str, xpath: &str, has_children: bool) -> ToolOutput {
    match matches(cib, xpath, has_children).as_deref() {
        Err(error) => failure(format!("cannot evaluate {xpath:?}: {error}"), EXIT_NO_SUCH),
        Ok([]) => failure(format!("no element matches {xpath:?}"), EXIT_NO_SUCH),
        Ok([only]) => success(format!("{only}\n")),
        Ok(several) => success(format!("<xpath-query>\n  {}\n</xpath-query>\n", several.join("\n  "))),
    }
}

/// The source text of each matching element. A matching attribute stands for its element.
fn matches(cib: &str, xpath: &str, has_children: bool) -> Result<Vec<String>, uppsala::XmlError> {
    let mut document = uppsala::parse(cib)?;
    document.prepare_xpath();
    let value = XPathEvaluator::new().evaluate(&document, document.root(), xpath)?;
    let XPathValue::NodeSet(nodes) = value else { return Ok(Vec::new()) };
    let element = |node| match document.element(node) {
        Some(_) => Some(node),
        None => document.parent(node).or_else(|| document.document_element()),
    };
    let sources = nodes.into_iter().filter_map(element).filter_map(|node| document.node_source(node));
    // The daemon writes each start tag on a line of its own.
    let trimmed = |source: &str| match source.split_once(">\n") {
        Some((start_tag, _)) if !has_children => format!("{start_tag}/>"),
        _ => source.to_owned(),
    };
    Ok(sources.map(trimmed).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const CIB: &str = "<cib>\n<node id=\"1\">\n<nvpair name=\"a-x\"/>\n</node>\n<node id=\"2\"/>\n</cib>\n";

    #[test]
    fn matches_are_printed_as_pacemaker_prints_them() {
        let both = "<xpath-query>\n  <node id=\"1\"/>\n  <node id=\"2\"/>\n</xpath-query>\n";
        let cases = [
            ("//node[@id='1']/nvpair[starts-with(@name,'a-')]", true, "<nvpair name=\"a-x\"/>\n", 0),
            ("//node[nvpair]", true, "<node id=\"1\">\n<nvpair name=\"a-x\"/>\n</node>\n", 0),
            ("//node/@id", false, both, 0),
            ("/", false, "<cib/>\n", 0),
            ("//nothing", true, "", 105),
            ("count(//node)", true, "", 105),
            ("//node[", true, "", 105),
        ];
        for (xpath, has_children, text, exit) in cases {
            let output = select(CIB, xpath, has_children);
            assert_eq!((output.text.as_str(), output.exit), (text, exit), "{xpath}");
        }
    }
}
