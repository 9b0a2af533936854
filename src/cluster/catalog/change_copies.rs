//! Plans the changes of a volume's hosts: add-copy, replace-copy, remove-copy, move-site and convert.
//!
//! A function that returns an error may have changed the edit, which the caller then drops.

use super::absent_hosts::check_record_can_restart;
use super::advance::advance_new;
use super::attachments::check_not_pinned;
use super::change::{begin, check_copy_is_online, check_managed, free_minor, idle_volume, plan_pair_move, prepared};
use super::copy_health::check_file_exists;
use super::copy_set::{configured_minimum, new_host, single_site, with_current_minimums};
use super::create::{check_node, check_pool, check_pool_on, check_room, check_schedulable, new_operation};
use super::holding::Holding;
use super::member_states::check_stores;
use super::node_choice::{best_replacement, diskless_objection};
use super::placement::check_new_copy_may_run;
use super::{
    Edit, GrantChange, NewCopy, NodeOffers, Operation, OperationKind, Progress, SnapshotState, Source, Stage, Volume,
    check_site_is_allowed, copy_set, is_filled, is_in_sync, is_leaving, is_online,
};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::copies::CopySet;
use shimai_model::error_kind::ErrorKind;

/// The pool for a new copy that names none: that of the copy that it replaces, or else the volume's.
#[must_use]
pub fn copy_pool<'a>(volume: &'a Volume, replaces: Option<&str>) -> &'a str {
    replaces.and_then(|old| volume.copies.get(old)?.disk.pool.as_deref()).unwrap_or(&volume.pool)
}

/// Plans `volume add-copy` or `volume replace-copy`, and returns the id of the operation.
///
/// # Errors
/// The node cannot take the copy, a limit would be exceeded, the volume is busy, or a two-copy volume is resyncing.
pub fn plan_add_copy(edit: &mut Edit<'_>, name: &str, request: &NewCopy, offers: &NodeOffers) -> Result<u64, Error> {
    let state = edit.state;
    let volume = volume_for_new_host(edit, name, request)?;
    let node = request.node.as_str();
    check_node(state, node)?;
    if volume.diskless_hosts.contains_key(node) && !request.is_diskless {
        let Error { message, advice, .. } = diskless_objection(state, name, node);
        return Err(Error::of(ErrorKind::Exists, message).with_advice(advice));
    }
    if volume.host(node).is_some() {
        return Err(Error::of(ErrorKind::Exists, format!("{node} is a host of {name} already")).next(show(name)));
    }
    check_schedulable(state, &edit.configuration(), node)?;
    let mut set = copy_set(state, name).cloned().unwrap_or_else(|| single_site(&volume.copies));
    if let Some(old) = &request.replaces {
        check_replaceable(name, &volume, &set, old)?;
        check_not_pinned(state, name, |attached| attached == old)?;
    }
    let minor = volume.copies.values().next().map_or(0, |copy| copy.minor);
    let mut progress = Progress {
        node_id: (0..).find(|id| set.hosts.values().all(|host| host.node_id != *id)).unwrap_or_default(),
        minor: free_minor(&edit.catalog, offers, node, minor),
        site: choose_site(name, &set, request)?,
        address: request.address,
        replaces: request.replaces.clone(),
        source: Source::Peer,
        ..Progress::default()
    };
    if request.is_diskless {
        offers
            .get(node)
            .and_then(|offer| offer.objection.clone().or_else(|| offer.lack_of_memory.clone()))
            .map_or(Ok(()), Err)?;
        progress.stage = Stage::Prepared;
    } else {
        let pool = request.pool.as_deref().unwrap_or_else(|| copy_pool(&volume, request.replaces.as_deref()));
        check_stores(state, node)?;
        check_new_copy_may_run(state, name, node, edit.now)?;
        check_pool(&edit.catalog, pool)?;
        check_pool_on(&edit.catalog, pool, node)?;
        check_room(&edit.catalog, offers, (pool, node), volume.stored_bytes(volume.size))?;
        progress.new_disk = Some(edit.new_disk(name, pool));
    }
    add_host(&mut set, node, &progress).map_err(|why| cannot_add(name, node, &why.message))?;
    check_managed(edit, name, &volume)?;
    if let Some(old) = request.replaces.as_ref().filter(|old| !volume.is_multi_copy && !is_in_sync(state, name, old)) {
        return plan_move_of_lost_copy(edit, name, &volume, old, (node, progress), offers);
    }
    let kind = if request.replaces.is_some() { OperationKind::ReplaceCopy } else { OperationKind::AddCopy };
    let mut operation = new_operation(edit, kind, volume.size);
    if !volume.is_multi_copy {
        check_pair_protocol(name, &volume)?;
        // Such a copy moves without a change of the rules, once it has left the in-sync set.
        request.replaces.iter().try_for_each(|old| check_copy_is_online(edit, name, old))?;
        plan_change_of_rules(edit, name, &volume, &mut operation)?;
    }
    operation.nodes.insert(node.into(), progress);
    let id = begin(edit, name, operation)?;
    // A diskless host has no step to report.
    advance_new(edit, name)?;
    Ok(id)
}

/// A copy of the record of a volume that can get the host now.
pub(super) fn volume_for_new_host(edit: &Edit<'_>, name: &str, request: &NewCopy) -> Result<Volume, Error> {
    let volume = edit.catalog.volume(name)?;
    // Copying a snapshot can take hours, and a failover to a node without a copy must not wait for that.
    let are_captured = volume.snapshots.values().all(|snapshot| snapshot.state == SnapshotState::Taken);
    match request.is_diskless && volume.is_multi_copy && volume.operation.is_none() && are_captured {
        true => Ok(volume.clone()),
        false => idle_volume(edit, name),
    }
}

/// A two-copy volume with one good copy stays a two-copy volume: the other copy moves, and no redundancy is lost by that.
fn plan_move_of_lost_copy(
    edit: &mut Edit<'_>,
    name: &str,
    volume: &Volume,
    old: &str,
    (node, progress): (&str, Progress),
    offers: &NodeOffers,
) -> Result<u64, Error> {
    if !Holding::of_volume(edit.state, name, volume).can_serve_without(old) {
        let message = format!("cannot replace the copy of {name} on {old}: no other copy is running and UpToDate");
        return Err(Error::new(message).next(format!("why {name}")));
    }
    let node_id = volume.copies.get(old).map_or(0, |copy| copy.node_id);
    plan_pair_move(edit, name, volume, old, (node, Progress { node_id, ..progress }), offers)
}

/// Adds the host that `progress` describes to a set, and checks the limits.
pub(super) fn add_host(set: &mut CopySet, node: &str, progress: &Progress) -> Result<(), Error> {
    set.hosts.insert(node.into(), new_host(progress.node_id, progress.site, progress.new_disk.is_none()));
    if let Some(old) = progress.replaces.as_ref().and_then(|old| set.hosts.get_mut(old)) {
        old.replaced_by = Some(node.into());
    }
    set.check().map_err(Error::usage)
}

fn cannot_add(name: &str, node: &str, why: &str) -> Error {
    Error::usage(format!("cannot add {node} to {name}: {why}")).next(show(name))
}

fn show(name: &str) -> String {
    format!("volume show {name}")
}

fn no_host(name: &str, node: &str) -> Error {
    Error::of(ErrorKind::NotFound, format!("{name} has no copy on {node:?}")).next(show(name))
}

fn choose_site(name: &str, set: &CopySet, request: &NewCopy) -> Result<u8, Error> {
    match request.replaces.as_ref().or(request.site_of.as_ref()) {
        Some(host) => set.site_of(host).ok_or_else(|| no_host(name, host)),
        None if request.is_asynchronous => {
            Ok((0..).find(|site| set.hosts.values().all(|host| host.site != *site)).unwrap_or_default())
        }
        None => Ok(set.site),
    }
}

fn check_replaceable(name: &str, volume: &Volume, set: &CopySet, old: &str) -> Result<(), Error> {
    if !volume.copies.contains_key(old) || set.hosts.get(old).is_some_and(|host| host.is_leaving) {
        return Err(no_host(name, old));
    }
    if let Some((other, new)) = set.hosts.iter().find_map(|(node, host)| Some((node, host.replaced_by.as_ref()?))) {
        let message =
            format!("the copy of {name} on {other} is being replaced by one on {new}; wait for that, or cancel it");
        let cancel = StorageAction::RemoveCopy { volume: name.into(), node: new.into() };
        return Err(Error::new(message).advise(Advice::from(cancel).note("only to cancel the change")));
    }
    Ok(())
}

/// Whether a host is leaving, or will leave when its replacement is ready.
pub(super) fn will_leave(state: &ClusterState, name: &str, node: &str) -> bool {
    let host = copy_set(state, name).and_then(|set| set.hosts.get(node));
    host.is_some_and(|host| host.is_leaving || host.replaced_by.is_some())
}

pub(super) fn check_no_copy_leaves(state: &ClusterState, name: &str, volume: &Volume) -> Result<(), Error> {
    let Some(node) = volume.copies.keys().find(|node| will_leave(state, name, node)) else { return Ok(()) };
    let message = format!("the copy of {name} on {node} is being removed; try again when that has finished");
    Err(Error::of(ErrorKind::Busy, message).next(show(name)))
}

fn check_pair_protocol(name: &str, volume: &Volume) -> Result<(), Error> {
    match volume.options.get("net.protocol").filter(|protocol| !protocol.eq_ignore_ascii_case("C")) {
        Some(protocol) => {
            let message =
                format!("{name} uses protocol {protocol}, but a volume with more than two hosts needs protocol C");
            Err(Error::new(message).next(format!("volume set {name} protocol=C")))
        }
        None => Ok(()),
    }
}

/// Adds the copies that stop for a change of the rules, and checks that they will be equal then. A pair may lack one.
fn plan_change_of_rules(edit: &Edit<'_>, name: &str, volume: &Volume, operation: &mut Operation) -> Result<(), Error> {
    let good = Holding::of_volume(edit.state, name, volume).good_nodes();
    for node in volume.copies.keys() {
        if !volume.is_multi_copy && (!is_online(edit.state, node) || volume.is_unprepared(node)) {
            continue;
        }
        check_copy_is_online(edit, name, node)?;
        check_file_exists(edit.state, name, node)?;
        if !good.contains(&node.as_str()) || volume.needs_resize {
            let message =
                format!("the copy of {name} on {node} is not in sync; try again when it is connected and has resynced");
            return Err(Error::of(ErrorKind::Busy, message).next(format!("why {name}")));
        }
        operation.nodes.extend(prepared([node]));
    }
    operation.is_in_place = true;
    check_record_can_restart(edit.state, name, volume, operation)
}

/// Refuses to choose a node for a copy of a volume with several sites, because the cluster does not know where a node is.
///
/// # Errors
/// The volume has several sites.
pub fn check_site_is_known(state: &ClusterState, name: &str, old: &str) -> Result<(), Error> {
    if copy_set(state, name).is_some_and(|set| set.hosts.values().any(|host| host.site != set.site)) {
        let message = format!("{name} has several sites, so the cluster cannot choose a node for the copy on {old}");
        return Err(Error::new(message).advise(StorageAction::ReplaceCopy {
            volume: name.into(),
            old: old.into(),
            node: "NODE".into(),
        }));
    }
    Ok(())
}

/// Chooses the node that takes over the copy on `old`, as `volume create` would. `offers` are about [`copy_pool`].
///
/// # Errors
/// No node can take the copy, or the volume has several sites.
pub fn choose_replacement(edit: &Edit<'_>, name: &str, old: &str, offers: &NodeOffers) -> Result<NewCopy, Error> {
    check_site_is_known(edit.state, name, old)?;
    let volume = edit.catalog.volume(name)?;
    let (node, mut objections) = best_replacement(edit, name, volume, old, offers);
    let Some(node) = node else {
        // The health shows the message without `next`.
        if objections.iter().all(|it| it.advice.is_none()) {
            objections.push(Error::new("to add a node, begin with `shimai cluster token`"));
        }
        let reasons: String = objections.iter().flat_map(|it| ["\n", it.message.as_str()]).collect();
        let message = format!("no other node can take the copy of {name} on {old}");
        let advice = objections.iter().find_map(|it| it.advice.as_deref().cloned());
        return Err(Error::new(message + &reasons).advise(advice.unwrap_or_else(|| "shimai cluster token".into())));
    };
    Ok(NewCopy { node, replaces: Some(old.into()), ..NewCopy::default() })
}

/// Plans `volume remove-copy`: marks the host as leaving. [`advance_copies`](super::advance_copies) removes it when it
/// has left the in-sync set. Removing the replacement of another copy cancels that replacement.
///
/// # Errors
/// The node is no host, too few copies would remain, or the volume is busy.
pub fn plan_remove_copy(edit: &mut Edit<'_>, name: &str, node: &str) -> Result<(), Error> {
    let state = edit.state;
    let mut set = match copy_set(state, name) {
        Some(set) if set.hosts.get(node).is_some_and(|host| host.is_leaving) => return Ok(()),
        Some(set) => set.clone(),
        None => single_site(&edit.catalog.volume(name)?.copies),
    };
    let volume = idle_volume(edit, name)?;
    check_not_pinned(state, name, |attached| attached == node)?;
    set.hosts.get_mut(node).ok_or_else(|| no_host(name, node))?.is_leaving = true;
    for host in set.hosts.values_mut() {
        host.replaced_by.take_if(|new| new == node);
    }
    check_enough_remain(state, name, &volume, &set, node)?;
    check_managed(edit, name, &volume)?;
    edit.volume(name)?.failure = None;
    edit.change_grant(name, GrantChange::SetCopies { set: with_current_minimums(state, name, &volume, &set) });
    Ok(())
}

/// Checks the hosts of `set` that stay when `node` has left.
fn check_enough_remain(
    state: &ClusterState,
    name: &str,
    volume: &Volume,
    set: &CopySet,
    node: &str,
) -> Result<(), Error> {
    let Some(site) = set.site_of(node).filter(|_| set.has_copy(node)) else { return Ok(()) };
    let staying = || set.hosts.iter().filter(|(_, host)| !host.is_leaving && host.replaced_by.is_none());
    let in_site = |is_diskless| staying().filter(move |(_, it)| it.site == site && it.is_diskless == is_diskless);
    let copies = in_site(false).count();
    let diskless = in_site(true).count();
    let refuse = |message: String, advice: Advice| Err(Error::new(message).advise(advice));
    // A blank copy cannot stand in for one that has the data.
    let has_data = |other: &str| is_filled(state, name, other) || !is_filled(state, name, node);
    // A volume with one copy must be able to give up a second one that was never filled, and a replacement that is lost.
    let is_lost_replacement = !is_in_sync(state, name, node)
        && copy_set(state, name)
            .is_some_and(|it| it.hosts.values().any(|old| old.replaced_by.as_deref() == Some(node)));
    let is_dispensable = is_lost_replacement || !is_filled(state, name, node);
    let may_leave_one = volume.is_multi_copy && is_dispensable;
    if staying().filter(|(other, host)| !host.is_diskless && has_data(other)).count() + usize::from(may_leave_one) < 2 {
        let message = format!("cannot remove the copy of {name} on {node}: a volume needs at least two copies");
        let replace = StorageAction::ReplaceCopy { volume: name.into(), old: node.into(), node: "NODE".into() };
        return refuse(message, replace.into());
    }
    if copies == 0 && site == set.site {
        let message = format!("cannot remove the copy of {name} on {node}: it is the last one in the serving site");
        return refuse(message, StorageAction::MoveSite { volume: name.into(), node: "NODE".into() }.into());
    }
    if let Some((host, _)) = in_site(true).next().filter(|_| copies == 0) {
        let message = format!("cannot remove the copy of {name} on {node}: the diskless host {host} needs it");
        return refuse(message, StorageAction::RemoveCopy { volume: name.into(), node: host.to_string() }.into());
    }
    if site != set.site {
        return Ok(());
    }
    let configured = configured_minimum(volume, copies, diskless).unwrap_or(1);
    if configured > copies {
        let message = format!(
            "cannot remove the copy of {name} on {node}: the quorum options need {configured} copies, and {copies} would remain"
        );
        return refuse(message, Advice::command(&["volume", "set", name, "quorum=", "quorum-minimum-redundancy="]));
    }
    let good = Holding::of_volume(state, name, volume).good_nodes();
    if good.contains(&node) && check_file_exists(state, name, node).is_ok() {
        in_site(false).try_for_each(|(other, _)| check_file_exists(state, name, other))?;
    }
    let in_use = Holding::of_volume(state, name, volume).readable_nodes();
    let left = in_site(false).filter(|(other, _)| in_use.contains(&other.as_str())).count();
    // Removing a copy that is lost or outdated takes no redundancy away.
    let needed = if good.contains(&node) { set.minimum(site).max(2).min(copies) } else { 1 };
    if left < needed {
        let message = format!(
            "cannot remove the copy of {name} on {node}: {needed} other copies must be online and in sync, but only {left} are"
        );
        return refuse(message, Advice::command(&["why", name]));
    }
    Ok(())
}

/// Plans `volume move-site`: makes the site of `node` the one that should serve, and returns it.
///
/// The Primary then adds that site's copies to the in-sync set, and the scheduler moves the role. No write is lost.
///
/// # Errors
/// The node is no host, its site has too few usable copies or is banned, or the volume is busy.
pub fn plan_move_site(edit: &mut Edit<'_>, name: &str, node: &str) -> Result<u8, Error> {
    let state = edit.state;
    let volume = idle_volume(edit, name)?;
    let Some(mut set) = copy_set(state, name).filter(|set| set.hosts.values().any(|it| it.site != set.site)).cloned()
    else {
        let message = format!("{name} has only one site; give it an asynchronous copy first");
        return Err(Error::usage(message).advise(StorageAction::AddCopy {
            volume: name.into(),
            node: "NODE".into(),
            is_asynchronous: true,
        }));
    };
    let site = set.site_of(node).ok_or_else(|| no_host(name, node))?;
    if site == set.site {
        return Ok(site);
    }
    check_not_pinned(state, name, |_| true)?;
    let is_usable = |it: &str| is_online(state, it) && is_filled(state, name, it) && !is_leaving(state, name, it);
    let usable = set.copies().filter(|(it, host)| host.site == site && is_usable(it)).count();
    let needed = set.minimum(site);
    if usable < needed {
        let message = format!(
            "cannot move {name} to the site of {node}: {needed} copies there must be online and filled, but only {usable} are"
        );
        return Err(Error::new(message).next(show(name)));
    }
    check_site_is_allowed(state, name, node, edit.now)?;
    check_managed(edit, name, &volume)?;
    super::placement::check_no_obstacle(state, name, edit.now, |_| true)?;
    set.site = site;
    edit.change_grant(name, GrantChange::SetCopies { set });
    Ok(site)
}

/// Plans `volume convert --two-copy`, and returns the id of the operation.
///
/// # Errors
/// The volume has other hosts than two synchronous copies that are in sync, or is busy.
pub fn plan_convert(edit: &mut Edit<'_>, name: &str) -> Result<u64, Error> {
    let volume = idle_volume(edit, name)?;
    let Some(set) = copy_set(edit.state, name) else {
        return Err(Error::usage(format!("{name} follows the two-copy rules already")));
    };
    if set.hosts.len() != 2 || volume.copies.len() != 2 || set.hosts.values().any(|host| host.site != set.site) {
        let message = format!("cannot convert {name}: it must have two synchronous copies, and no other host");
        return Err(Error::usage(message).next(show(name)));
    }
    // A pair has no copy set, which is the only record of a removal.
    check_no_copy_leaves(edit.state, name, &volume)?;
    begin_conversion(edit, name, &volume)
}

/// Plans `volume convert --multi-copy`, and returns the id of the operation. `None` if the volume follows those rules already.
///
/// # Errors
/// The volume is busy or resyncing, has no good copy online, or does not use protocol C.
pub fn plan_convert_to_multi_copy(edit: &mut Edit<'_>, name: &str) -> Result<Option<u64>, Error> {
    let volume = idle_volume(edit, name)?;
    if volume.is_multi_copy {
        return Ok(None);
    }
    check_pair_protocol(name, &volume)?;
    begin_conversion(edit, name, &volume).map(Some)
}

fn begin_conversion(edit: &mut Edit<'_>, name: &str, volume: &Volume) -> Result<u64, Error> {
    let mut operation = new_operation(edit, OperationKind::Convert, volume.size);
    plan_change_of_rules(edit, name, volume, &mut operation)?;
    check_managed(edit, name, volume)?;
    begin(edit, name, operation)
}
