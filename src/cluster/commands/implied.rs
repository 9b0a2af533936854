//! The implied constraints in `constraint list` and `constraint ref`.
//!
//! They are comments, so the output can still be loaded as commands without making them explicit.

use super::constraint::ConstraintKind;
use super::render;
use crate::configuration::{Configuration, domain};
use crate::scheduler::volume_users::{self, ImpliedConstraints};

/// One line for each implied constraint; with `only`, for those that concern this resource, and with `kind`, for
/// those of that kind.
pub(super) fn lines(configuration: &Configuration, only: Option<&str>, kind: Option<ConstraintKind>) -> Vec<String> {
    let mut lines = Vec::new();
    let all = volume_users::implied(&domain::compile(configuration));
    let selected = all.into_iter().filter(|it| only.is_none_or(|id| it.concerns(id)));
    for ImpliedConstraints { cause, provider, colocation, order, is_contradicted } in selected {
        let user = &cause.user;
        let resource = &cause.resource;
        let colocations = colocation.into_iter().collect();
        let orders = order.into_iter().collect();
        let constraints = Configuration { colocations, orders, ..Configuration::default() };
        for command in render::constraints(&ConstraintKind::select(kind, constraints), None) {
            lines.push(format!("# implied by volume={resource} of {user}: {command}"));
        }
        if is_contradicted {
            lines.push(format!("# warning: {user} must start after {provider}, but order constraints start it first"));
        }
    }
    lines
}
