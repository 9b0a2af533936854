//! The sessions of exports: which programs have a volume open, or have lost their connection and may reconnect.
//!
//! An idle QEMU reconnects only with its next request, so a Primary's own connections do not show who uses a volume.
//!
//! Invariants: unless an export is shared, a writer is admitted only if no other program has a writing session. The record of a lost
//! connection stays until its program has written again and disconnected, the export is removed, or the contents are replaced.
//! When the export has no room, the oldest lost connection gives way, unless it is the last record of a writer. The room is enough
//! for each of the most connections that were ever open at once, and for its successor.

use core::net::IpAddr;

use super::{ExportSession, Volume, VolumeClient, VolumeExport};

/// The sessions for which every export has room. Lost connections fill any room in time, and every change of a volume sends its
/// whole record through the log, so only an export that has needed more gets more. The NBD server's limit on clients bounds that.
const USUAL_ROOM: usize = 64;

/// The number of lost connections that are kept of a writer that has reconnected. Some of them may still need a reset.
///
/// Readers and the writers of a shared export have no such limit. The guests of one host look alike, so the lost connections may be those of guests that still wait.
const LOST_MAX: usize = 3;

/// A connection that opens a volume on the export port.
#[derive(Clone, Debug)]
pub struct NewSession {
    /// The fingerprint of the client's certificate.
    pub fingerprint: String,
    /// The serial in the export name.
    pub serial: u64,
    pub record: ExportSession,
}

/// Why a connection gets no session.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionRefusal {
    #[error("the export of {name} has been removed in the meantime")]
    Revoked { name: String },
    #[error(
        "{name} has a writer on {host} that may reconnect; to replace it, run `shimai volume unexport {name} --client {client}` and \
         export it again"
    )]
    OtherWriter { name: String, client: String, host: IpAddr },
    #[error(
        "{name} has too many connections that are open or lost; close some, or run `shimai volume unexport {name} --client {client}` \
         and export it again"
    )]
    Full { name: String, client: String },
}

/// The number of sessions for which an export has room.
fn room(export: &VolumeExport) -> usize {
    export.connections_peak.map_or(USUAL_ROOM, |peak| 2 * peak)
}

/// Gives the export of a connection the room that its open connections need. Call it before [`begin_session`].
///
/// The next Primary cannot work this out, because it sees only lost connections, and not which of them were lost together.
pub fn make_room(volume: &mut Volume, new: &NewSession, open: &[u64]) {
    let Some(export) = volume.exports.values_mut().find(|it| it.fingerprint == new.fingerprint) else { return };
    if export.sessions.iter().any(|it| it.id == new.record.id) {
        return;
    }
    let connections = 1 + export.sessions.iter().filter(|it| open.contains(&it.id)).count();
    if 2 * connections > room(export) {
        export.connections_peak = Some(connections);
    }
}

/// The index of the oldest session that can give way to `new`.
fn oldest_dispensable(sessions: &[ExportSession], new: &ExportSession, open: &[u64]) -> Option<usize> {
    sessions.iter().enumerate().position(|(index, session)| {
        let mut later = sessions[index + 1..].iter().chain([new]);
        !open.contains(&session.id)
            && (!session.is_writer || later.any(|it| it.is_writer && it.is_same_program(session)))
    })
}

/// Records a connection, unless it has a record. `open` has the ids of the Primary's connections. Returns whether it is a writer that
/// the cluster did not know, which must not be served before the record is committed.
///
/// # Errors
/// The client may not write, or another program is the writer.
pub fn begin_session(name: &str, volume: &mut Volume, new: &NewSession, open: &[u64]) -> Result<bool, SessionRefusal> {
    let name = name.to_owned();
    let record = &new.record;
    let permitted = volume.exports.iter().find(|(_, it)| {
        let may_write = !it.is_read_only && volume.valid_serials(it).contains(&new.serial);
        it.fingerprint == new.fingerprint && (may_write || !record.is_writer)
    });
    let Some(client) = permitted.map(|(client, _)| client.clone()) else {
        return Err(SessionRefusal::Revoked { name });
    };
    let export = volume.exports.get_mut(&client).expect("it was just found");
    if export.sessions.iter().any(|it| it.id == record.id) {
        return Ok(false);
    }
    let is_own = |it: &&ExportSession| it.is_writer && record.is_writer && it.is_same_program(record);
    let is_new_writer = record.is_writer && !export.sessions.iter().any(|it| is_own(&it));
    if let Some(other) = export.sessions.iter().find(|it| it.is_writer && is_new_writer && !export.is_shared) {
        return Err(SessionRefusal::OtherWriter { name, client, host: other.client.ip() });
    }
    let lost = export.sessions.iter().rev().filter(is_own).map(|it| it.id).filter(|id| !open.contains(id));
    let surplus: Vec<u64> = lost.skip(LOST_MAX).filter(|_| !export.is_shared).collect();
    export.sessions.retain(|it| !surplus.contains(&it.id));
    if export.sessions.len() >= room(export)
        && let Some(oldest) = oldest_dispensable(&export.sessions, record, open)
    {
        export.sessions.remove(oldest);
    }
    if export.sessions.len() < room(export) {
        export.sessions.push(record.clone());
    } else if is_new_writer {
        return Err(SessionRefusal::Full { name, client });
    }
    Ok(is_new_writer)
}

/// Removes the record of a connection that its client has ended. If it `has_written`, it was the writer, whose earlier connections
/// end with it. Otherwise it may have been a look at the disk of an idle guest.
pub fn end_session(volume: &mut Volume, id: u64, has_written: bool, open: &[u64]) {
    for (client, export) in &mut volume.exports {
        let Some(index) = export.sessions.iter().position(|it| it.id == id) else { continue };
        let ended = export.sessions.remove(index);
        let later = export.sessions.split_off(index);
        export.sessions.retain(|it| !(has_written && it.is_same_program(&ended)) || open.contains(&it.id));
        export.sessions.extend(later);
        if export.sessions.is_empty() {
            volume.clients.retain(|record| record.name.as_ref() != Some(client));
        }
    }
}

/// The client records that a volume needs for its sessions.
pub fn session_clients(volume: &Volume) -> impl Iterator<Item = VolumeClient> {
    volume.exports.iter().filter_map(|(client, export)| {
        Some(VolumeClient { host: export.sessions.first()?.client.ip().to_string(), name: Some(client.clone()) })
    })
}
