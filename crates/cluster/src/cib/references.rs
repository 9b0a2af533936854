//! What is said once and meant in several places: an element with `id-ref` is read as the one that has that `id`.

use std::collections::BTreeMap;

use super::{CibError, Element};

/// References within references: a set may name a rule that names a rule. More than this is a circle.
const DEPTH_MAX: usize = 8;

/// Elements of a configuration with all copies, so that a small file cannot fill the memory; a thousand services have a tenth.
const ELEMENTS_MAX: usize = 200_000;

/// An element counts once more for so many bytes of its name and attributes.
const ELEMENT_BYTES: usize = 256;

/// The element with every reference replaced.
pub(super) fn resolve(root: &Element) -> Result<Element, CibError> {
    let mut known = BTreeMap::new();
    let mut left = vec![root];
    while let Some(element) = left.pop() {
        known.extend(element.attribute("id").map(|id| ((element.name.as_str(), id), element)));
        left.extend(&element.children);
    }
    Copier { known, count: 0 }.copy(root, 0)
}

struct Copier<'a> {
    /// By tag and name.
    known: BTreeMap<(&'a str, &'a str), &'a Element>,
    count: usize,
}

impl<'a> Copier<'a> {
    fn copy(&mut self, element: &'a Element, depth: usize) -> Result<Element, CibError> {
        let Element { name, line, attributes, children } = element;
        let bytes = name.len() + attributes.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        self.count += 1 + bytes / ELEMENT_BYTES;
        let Some(id) = element.attribute("id-ref") else {
            let children = children.iter().map(|child| self.copy(child, depth)).collect::<Result<_, _>>()?;
            return Ok(Element { name: name.clone(), line: *line, attributes: attributes.clone(), children });
        };
        if depth == DEPTH_MAX || self.count > ELEMENTS_MAX {
            return Err(CibError::Depth { line: *line });
        }
        let unknown = || CibError::Unknown { line: *line, what: "element of that kind with the id", name: id.into() };
        let meant = *self.known.get(&(name.as_str(), id)).ok_or_else(unknown)?;
        let mut copy = self.copy(meant, depth + 1)?;
        // An option may take the value of another one under a name of its own.
        copy.attributes.extend(element.attribute("name").map(|name| ("name".into(), name.into())));
        Ok(copy)
    }
}
