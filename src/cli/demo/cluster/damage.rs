//! The demo's scene about checksums: it damages a block on the Primary's disk, and reads the right data all the same.

use std::fs::File;
use std::os::unix::fs::FileExt;

use anyhow::{Context, ensure};
use shimai_nbd::client::ClientEvent;

use super::{COMMAND_TIMEOUT, DemoLog, RESOURCE, VOLUME_BYTES};
use crate::drill::MemberSocket;
use crate::nbd::{Connection, ExportAddress, ServerAddress};
use crate::storage;

const DATA: [u8; 4096] = [0x5a; 4096];

/// The last block of the volume, which the clients of the drill do not use.
const OFFSET: u64 = VOLUME_BYTES - DATA.len() as u64;

pub(super) fn damage_and_read(primary: &MemberSocket, timeline: &mut DemoLog) -> anyhow::Result<()> {
    let view = storage::fetch_view(&primary.socket, Some(COMMAND_TIMEOUT))?;
    let copy = view.volumes.iter().flat_map(|volume| &volume.copies).find(|copy| copy.node == primary.name);
    let disk =
        File::options().read(true).write(true).open(&copy.context("the volume has no disk on this node")?.path)?;
    let server = ServerAddress::Unix(primary.socket.with_file_name(format!("{RESOURCE}.nbd")));
    let mut connection =
        Connection::open_with_timeout(&ExportAddress { server, export: RESOURCE.into() }, COMMAND_TIMEOUT)?;
    let (client, out) = connection.requests();
    client.write(0, OFFSET, &DATA, true, out);
    reply(&mut connection)?;

    disk.write_all_at(&[DATA[0] ^ 1], OFFSET).and_then(|()| disk.sync_data())?;
    timeline.failure(&primary.name, "one bit flips on its disk, and the disk reports no error");

    let (client, out) = connection.requests();
    client.read(1, OFFSET, DATA.len() as u32, out);
    ensure!(reply(&mut connection)? == DATA, "a client has read the damaged block");
    connection.close();
    let mut stored = [0; DATA.len()];
    disk.read_exact_at(&mut stored, OFFSET)?;
    ensure!(stored == DATA, "the damaged block was not healed");
    timeline.success(
        "volume",
        "a client reads the right data: the checksum did not match, so another copy healed the block",
    );
    Ok(())
}

/// Sends the queued request, and returns the data of its reply.
fn reply(connection: &mut Connection) -> anyhow::Result<Vec<u8>> {
    let data = connection.exchange(COMMAND_TIMEOUT)?.into_iter().find_map(|event| match event {
        ClientEvent::Reply { result, .. } => result.ok(),
        _ => None,
    });
    Ok(data.context("the server did not reply")?.to_vec())
}
