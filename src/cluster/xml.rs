//! An XML tree with line numbers, for CIBs and the metadata of agents.

use std::collections::BTreeMap;

use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion};
use thiserror::Error;

/// Why a text is not an XML document.
#[derive(Debug, Error)]
pub enum XmlError {
    /// The text is not valid XML.
    #[error("line {line}: invalid XML: {source}")]
    Syntax {
        /// The line of the error.
        line: usize,
        /// The XML parser's error.
        source: Box<quick_xml::Error>,
    },
    /// Elements are nested too deeply.
    #[error("line {line}: elements are nested too deeply")]
    Depth {
        /// The line of the error.
        line: usize,
    },
    /// The document does not have exactly one root element.
    #[error("expected exactly one root element")]
    NoRoot,
}

/// An XML element with its attributes, text and children.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Element {
    /// The tag name.
    pub name: String,
    /// The line of the start tag, counted from 1.
    pub line: usize,
    /// The attribute values by name.
    pub attributes: BTreeMap<String, String>,
    /// The text outside the children. Elements with only white space have none.
    pub text: String,
    /// The child elements in document order.
    pub children: Vec<Element>,
}

/// The maximum nesting depth, so that no input can overflow the stack when the tree is walked.
const DEPTH_MAX: usize = 64;

impl Element {
    /// Parses an XML document and returns its root.
    ///
    /// # Errors
    /// If the text is not valid XML or is nested too deeply.
    pub fn parse(text: &str) -> Result<Self, XmlError> {
        let mut reader = Reader::from_str(text);
        let mut lines = LineCounter { text, offset: 0, line: 1 };
        // The stack of open elements. The first entry is a placeholder that receives the root.
        let mut open = vec![Self::default()];
        loop {
            let line = lines.at(reader.buffer_position());
            let event = reader.read_event().map_err(|source| XmlError::Syntax { line, source: Box::new(source) })?;
            match event {
                Event::Start(tag) => {
                    if open.len() > DEPTH_MAX {
                        return Err(XmlError::Depth { line });
                    }
                    open.push(Self::from_start_tag(&tag, line)?);
                }
                Event::Empty(tag) => last(&mut open).children.push(Self::from_start_tag(&tag, line)?),
                Event::End(_) => {
                    let mut done = open.pop().expect("the reader rejects an end tag without a start tag");
                    if done.text.trim().is_empty() {
                        done.text = String::new();
                    }
                    last(&mut open).children.push(done);
                }
                Event::Text(text) => last(&mut open).text.push_str(&text.xml10_content()),
                Event::CData(text) => last(&mut open).text.push_str(&text.xml10_content()),
                Event::GeneralRef(reference) => {
                    let text = &mut last(&mut open).text;
                    text.extend(quick_xml::escape::resolve_xml_entity(&reference));
                    text.extend(reference.resolve_char_ref().ok().flatten());
                }
                Event::Eof => break,
                _ => {}
            }
        }
        let mut roots = open.swap_remove(0).children;
        if roots.len() == 1 { Ok(roots.swap_remove(0)) } else { Err(XmlError::NoRoot) }
    }

    fn from_start_tag(tag: &BytesStart<'_>, line: usize) -> Result<Self, XmlError> {
        let broken = |source: quick_xml::Error| XmlError::Syntax { line, source: Box::new(source) };
        let mut attributes = BTreeMap::new();
        for attribute in tag.attributes() {
            let attribute = attribute.map_err(|error| broken(error.into()))?;
            let value = attribute.normalized_value(XmlVersion::Implicit1_0).map_err(broken)?;
            attributes.insert(name_of(attribute.key), value.into_owned());
        }
        Ok(Self { name: name_of(tag.name()), line, attributes, ..Self::default() })
    }

    /// The value of an attribute.
    #[must_use]
    pub fn attribute(&self, name: &str) -> Option<&str> {
        self.attributes.get(name).map(String::as_str)
    }

    /// The first child with this tag.
    #[must_use]
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| child.name == name)
    }

    /// The text of all children with this tag.
    pub(crate) fn text_of(&self, name: &str) -> String {
        self.children.iter().filter(|child| child.name == name).map(|child| child.text.as_str()).collect()
    }

    /// All descendants with this tag, at any depth.
    #[must_use]
    pub fn descendants(&self, name: &str) -> Vec<&Self> {
        let mut found = Vec::new();
        for child in &self.children {
            if child.name == name {
                found.push(child);
            }
            found.extend(child.descendants(name));
        }
        found
    }
}

fn last(open: &mut [Element]) -> &mut Element {
    open.last_mut().expect("the root entry is never popped")
}

fn name_of(name: quick_xml::name::QName<'_>) -> String {
    String::from(name.as_ref())
}

/// Converts the parser's byte offsets to line numbers incrementally.
struct LineCounter<'a> {
    text: &'a str,
    offset: usize,
    line: usize,
}

impl LineCounter<'_> {
    /// The line of the first non-whitespace byte at or after `offset`.
    fn at(&mut self, offset: u64) -> usize {
        let bytes = self.text.as_bytes();
        let mut end = usize::try_from(offset).unwrap_or(usize::MAX).clamp(self.offset, bytes.len());
        end += bytes[end..].iter().take_while(|byte| byte.is_ascii_whitespace()).count();
        self.line += bytes[self.offset..end].iter().filter(|byte| **byte == b'\n').count();
        self.offset = end;
        self.line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parsed_elements_have_line_numbers() {
        let root =
            Element::parse("<?xml version=\"1.0\"?>\n<cib a=\"1 &lt; 2\">\n\n  <x/>\n  <y><z/></y></cib>").unwrap();
        assert_eq!(root.attribute("a"), Some("1 < 2"));
        assert_eq!(root.children.iter().map(|child| child.line).collect::<Vec<_>>(), [4, 5]);
        assert_eq!(root.descendants("z").len(), 1);
    }

    #[test]
    fn text_includes_references_and_cdata() {
        let root = Element::parse("<a> <b>1 &lt; <![CDATA[<2>]]>&#33;</b> </a>").unwrap();
        assert_eq!(root.text_of("b"), "1 < <2>!");
        assert_eq!(root.text, "");
    }

    #[test]
    fn malformed_or_too_deep_xml_is_refused() {
        for text in ["", "<a>", "</a>", "<a/><b/>", "<a b=c/>", "words", "<a x=\"&nothing;\"/>"] {
            assert!(Element::parse(text).is_err(), "{text}");
        }
        assert!(matches!(Element::parse(&"<a>".repeat(100)), Err(XmlError::Depth { .. })));
    }
}
