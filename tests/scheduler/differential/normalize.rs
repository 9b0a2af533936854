//! A configuration as a set of facts, without the differences that change nothing.
//!
//! Those are the ids of constraints, which each tool invents in its own way, the order of constraints and operations, and
//! operations that only repeat the defaults. The order of resources shows in the placement.

use std::collections::BTreeSet;

use shimai::cluster::commands;
use shimai::cluster::configuration::{
    Colocation, ColocationSet, Configuration, Location, LocationRule, Operation, OrderConstraint, OrderSet, Service,
    ServiceKind, TIMEOUT_DEFAULT,
};

pub(super) fn facts_of(configuration: &Configuration) -> BTreeSet<String> {
    let mut facts = BTreeSet::new();
    configuration.services.iter().for_each(|service| add_service(service, configuration, &mut facts));
    macro_rules! add_constraints {
        ($($list:ident: $kind:ident),*) => {$(
            facts.extend(configuration.$list.iter().map(|it| format!("{:?}", $kind { id: String::new(), ..it.clone() })));
        )*};
    }
    add_constraints!(
        locations: Location, location_rules: LocationRule, colocations: Colocation, colocation_sets: ColocationSet,
        orders: OrderConstraint, order_sets: OrderSet
    );
    let rest = Configuration {
        services: Vec::new(),
        locations: Vec::new(),
        location_rules: Vec::new(),
        colocations: Vec::new(),
        colocation_sets: Vec::new(),
        orders: Vec::new(),
        order_sets: Vec::new(),
        ..configuration.clone()
    };
    facts.extend(commands::render(&rest));
    facts
}

fn add_service(service: &Service, configuration: &Configuration, facts: &mut BTreeSet<String>) {
    let id = &service.id;
    let options = format!("{:?}", service.meta);
    let options = options.split([',', '{', '}']).filter(|option| option.contains("Some("));
    facts.extend(options.map(|option| format!("{id} has {}", option.trim())));
    match &service.kind {
        ServiceKind::Primitive(primitive) => {
            facts.insert(format!(
                "{id} is {} {:?}, and needs {:?}",
                primitive.agent, primitive.parameters, primitive.needs
            ));
            let timeout = configuration.operation_defaults.timeout.unwrap_or(TIMEOUT_DEFAULT);
            let is_default = |it: &&Operation| {
                it.interval.is_zero() && **it == Operation { timeout, ..Operation::new(&it.name, it.interval) }
            };
            facts.extend(primitive.operations.iter().filter(|it| !is_default(it)).map(|it| format!("{id} has {it:?}")));
        }
        ServiceKind::Group(members) => {
            facts.insert(format!("{id} is a group of {:?}", members.iter().map(|it| &it.id).collect::<Vec<_>>()));
            members.iter().for_each(|member| add_service(member, configuration, facts));
        }
        ServiceKind::Clone(inner) => {
            facts.insert(format!("{id} is a clone of {}", inner.id));
            add_service(inner, configuration, facts);
        }
    }
}
