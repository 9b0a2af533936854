//! Resolves `id-ref`: an element with that attribute is replaced by a copy of the element with that `id`.

use std::collections::BTreeMap;

use super::{CibError, Element};

/// The longest chain of references, such as a set that refers to a rule that refers to a rule. A longer one is treated
/// as a cycle.
const DEPTH_MAX: usize = 8;

/// The maximum number of elements after expansion, so that a small file cannot exhaust memory. A thousand services need
/// a tenth of it.
const ELEMENTS_MAX: usize = 200_000;

/// The bytes of name and attributes that count as one extra element towards `ELEMENTS_MAX`.
const ELEMENT_BYTES: usize = 256;

/// Returns a copy of `root` with every reference replaced by its target.
pub(super) fn resolve(root: &Element) -> Result<Element, CibError> {
    let mut known = BTreeMap::new();
    let mut left = vec![root];
    while let Some(element) = left.pop() {
        known.extend(element.attribute("id").map(|id| ((element.name.as_str(), id), element)));
        left.extend(&element.children);
    }
    ReferenceResolver { targets: known, count: 0 }.copy(root, 0)
}

struct ReferenceResolver<'a> {
    /// The possible reference targets, by tag and id.
    targets: BTreeMap<(&'a str, &'a str), &'a Element>,
    count: usize,
}

impl<'a> ReferenceResolver<'a> {
    fn copy(&mut self, element: &'a Element, depth: usize) -> Result<Element, CibError> {
        let Element { name, line, attributes, children, .. } = element;
        let bytes = name.len() + attributes.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>();
        self.count += 1 + bytes / ELEMENT_BYTES;
        let Some(id) = element.attribute("id-ref") else {
            let children = children.iter().map(|child| self.copy(child, depth)).collect::<Result<_, _>>()?;
            return Ok(Element {
                name: name.clone(),
                line: *line,
                attributes: attributes.clone(),
                children,
                ..Element::default()
            });
        };
        if depth == DEPTH_MAX || self.count > ELEMENTS_MAX {
            return Err(CibError::Depth { line: *line });
        }
        let unknown = || CibError::Unknown { line: *line, what: "element of that kind with the id", name: id.into() };
        let target = *self.targets.get(&(name.as_str(), id)).ok_or_else(unknown)?;
        let mut copy = self.copy(target, depth + 1)?;
        // An option may reuse another option's value under its own name.
        copy.attributes.extend(element.attribute("name").map(|name| ("name".into(), name.into())));
        Ok(copy)
    }
}
