//! A small XML writer for the documents that Pacemaker's tools print.
//!
//! Agents search these documents with `grep` and `sed`, so each element is on one line and attributes keep their order.

use std::fmt;

/// An element with its attributes and children. `Display` writes it.
pub struct XmlBuilder {
    pub(super) name: &'static str,
    pub(super) attributes: Vec<(&'static str, String)>,
    pub(super) children: Vec<XmlBuilder>,
}

impl XmlBuilder {
    pub fn new(name: &'static str) -> Self {
        Self { name, attributes: Vec::new(), children: Vec::new() }
    }

    pub fn with(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.attributes.push((name, value.into()));
        self
    }

    pub fn with_flag(self, name: &'static str, value: bool) -> Self {
        self.with(name, value.to_string())
    }

    pub fn with_optional(self, name: &'static str, value: Option<impl Into<String>>) -> Self {
        match value {
            Some(value) => self.with(name, value),
            None => self,
        }
    }

    pub fn with_children(mut self, children: impl IntoIterator<Item = XmlBuilder>) -> Self {
        self.children.extend(children);
        self
    }

    /// `None` for an element without children.
    pub fn unless_empty(self) -> Option<Self> {
        Some(self).filter(|tag| !tag.children.is_empty())
    }

    fn write(&self, depth: usize, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:width$}<{}", "", self.name, width = depth * 2)?;
        for (name, value) in &self.attributes {
            write!(f, " {name}=\"{}\"", shimai_model::text::xml(value))?;
        }
        if self.children.is_empty() {
            return f.write_str("/>\n");
        }
        f.write_str(">\n")?;
        self.children.iter().try_for_each(|child| child.write(depth + 1, f))?;
        writeln!(f, "{:width$}</{}>", "", self.name, width = depth * 2)
    }
}

impl fmt::Display for XmlBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::Element;

    #[test]
    fn any_value_stays_one_attribute_on_one_line() {
        let text = XmlBuilder::new("a").with("v", "\"/><b c='&\n\t\u{1b}[2J\u{9b}\0").to_string();
        assert!(!text.trim_end().contains(char::is_control), "{text:?}");
        let parsed = Element::parse(&text).unwrap();
        assert_eq!(parsed.attribute("v"), Some("\"/><b c='&\n\t\u{fffd}[2J\u{9b}\u{fffd}"));
    }
}
