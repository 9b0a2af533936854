//! Edits the elements of a CIB, and checks them for unsupported content.

use super::CibError;
use crate::xml::Element;

impl Element {
    /// The value of an attribute that must be there.
    pub(super) fn required(&self, name: &str) -> Result<&str, CibError> {
        let missing = || CibError::Missing { line: self.line, element: self.name.clone(), attribute: name.into() };
        self.attribute(name).ok_or_else(missing)
    }

    /// An element without children.
    pub(super) fn new(name: &str, line: usize, attributes: &[(&str, &str)]) -> Self {
        let attributes = attributes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        Self { name: name.into(), line, attributes, ..Self::default() }
    }

    /// Creates an `<nvpair>` element with this name and value. `line` is its line number for error messages.
    pub(super) fn pair(line: usize, name: &str, value: &str) -> Self {
        Self::new("nvpair", line, &[("name", name), ("value", value)])
    }

    /// Sets an attribute.
    pub(super) fn set(&mut self, name: &str, value: &str) {
        self.attributes.insert(name.into(), value.into());
    }

    /// The children with this tag.
    pub(super) fn named<'a>(&'a self, name: &'a str) -> impl DoubleEndedIterator<Item = &'a Self> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The children with this tag, to be changed.
    pub(super) fn named_mut<'a>(&'a mut self, name: &'a str) -> impl Iterator<Item = &'a mut Self> {
        self.children.iter_mut().filter(move |child| child.name == name)
    }

    /// The first child with this tag, which is added if there is none.
    pub(super) fn child_or_new(&mut self, name: &str) -> &mut Self {
        let index = self.children.iter().position(|child| child.name == name).unwrap_or(self.children.len());
        if index == self.children.len() {
            self.children.push(Self::new(name, self.line, &[]));
        }
        &mut self.children[index]
    }

    /// Calls `change` for this element and then for everything in it.
    pub(super) fn visit(&mut self, change: &mut impl FnMut(&mut Self)) {
        change(self);
        self.children.iter_mut().for_each(|child| child.visit(change));
    }

    /// Adds an option in a new set with the lowest precedence, and returns that set.
    pub(super) fn add_fallback(&mut self, tag: &str, pair: Self) -> &mut Self {
        let set = Self::new(tag, pair.line, &[("score", "-INFINITY")]);
        self.children.push(Self { children: vec![pair], ..set });
        self.children.last_mut().expect("a set was just added")
    }

    /// Removes an option from the sets with this tag that have no rule, and returns its first value.
    pub(super) fn take_option(&mut self, tag: &str, name: &str) -> Option<String> {
        let mut value = None;
        for set in self.named_mut(tag).filter(|set| set.child("rule").is_none()) {
            for pair in set.children.extract_if(.., |pair| pair.attribute("name") == Some(name)) {
                value = value.or(pair.attribute("value").map(str::to_owned));
            }
        }
        value
    }

    /// Fails if the element has an attribute that is not in `known`.
    pub(super) fn ensure_only_attributes(&self, known: &[&str]) -> Result<(), CibError> {
        match self.attributes.iter().find(|(name, _)| !known.contains(&name.as_str())) {
            None => Ok(()),
            Some((name, _)) => Err(self.unsupported_attribute(name)),
        }
    }

    /// The error that reports this element as unsupported.
    pub(super) fn unsupported(&self) -> CibError {
        let id = self.attribute("id").map(|id| format!(" {id:?}")).unwrap_or_default();
        CibError::Element { line: self.line, element: self.name.clone(), id }
    }

    /// The error that reports an attribute or its value as unsupported.
    pub(super) fn unsupported_attribute(&self, name: &str) -> CibError {
        let value = self.attribute(name).unwrap_or_default().into();
        CibError::Attribute { line: self.line, element: self.name.clone(), attribute: name.into(), value }
    }
}
