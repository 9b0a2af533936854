//! Recognizes a backup location that is stored on the volume itself, and would be lost with it.

use std::net::{IpAddr, ToSocketAddrs, UdpSocket};
use std::path::Path;

use anyhow::Result;
use shimai_client::nbd::{ExportAddress, ServerAddress};
use shimai_control::identity::{DataIdentity, Description};
use shimai_io::files;

use super::mount_table::MountTable;

/// Whether a mount point shows the cluster's mount of the volume, or any other file system on one of its block devices.
pub(super) fn holds(mount_point: &Path, identity: &DataIdentity) -> Result<bool> {
    let table = MountTable::read()?;
    if identity.description.mount.as_ref().is_some_and(|own| table.is_same_file_system(own.as_ref(), mount_point)) {
        return Ok(true);
    }
    for device in table.devices_below(mount_point) {
        if identity.devices.contains(&device) {
            return Ok(true);
        }
        // `shimai map` gives the kernel its URI as the backend identifier.
        let uri = files::read_attribute(format!("/sys/block/{device}/backend").as_ref())?;
        if uri.is_some_and(|uri| is_export_of(&uri, &identity.description)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether an NBD URI names the volume at its virtual IP or at this node. Another cluster can have a volume of that name.
fn is_export_of(uri: &str, volume: &Description) -> bool {
    let Ok(ExportAddress { server, export }) = uri.parse() else { return false };
    let (ServerAddress::Tcp(host, port) | ServerAddress::Tls(host, port, _)) = server else { return false };
    if export.split('/').next() != Some(volume.name.as_str()) {
        return false;
    }
    let vip = volume.vip.as_ref().and_then(|vip| vip.split('/').next()?.parse::<IpAddr>().ok());
    let mut addresses = (host, port).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
    addresses.any(|address| Some(address) == vip || UdpSocket::bind((address, 0)).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uri_names_the_volume_only_at_its_virtual_ip_or_at_this_node() {
        let volume = Description { name: "data".into(), vip: Some("192.0.2.100/24".into()), ..Description::default() };
        for (uri, expected) in [
            ("nbd://192.0.2.100/data", true),
            ("nbd://127.0.0.1:10810/data/0", true),
            ("nbd://192.0.2.100/backups", false),
            ("nbd://192.0.2.7/data", false),
            ("another program's identifier", false),
        ] {
            assert_eq!(is_export_of(uri, &volume), expected, "{uri}");
        }
    }
}
