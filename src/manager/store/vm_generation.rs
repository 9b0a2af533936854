//! The generation ID of a virtual machine, which its hypervisor changes when it reverts, restores or clones the machine.
//!
//! Linux shows the ID only under QEMU, in a firmware file that QEMU's `docs/specs/vmgenid.rst` describes.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

const FIRMWARE_FILE: &str = "/sys/firmware/qemu_fw_cfg/by_name/etc/vmgenid_guid/raw";

/// The position of the ID's 16 bytes in that file.
const ID_OFFSET: u64 = 40;

/// The current ID, in hexadecimal. `None` if this machine has none, or if this user may not read it.
pub(super) fn current() -> io::Result<Option<String>> {
    read(Path::new(FIRMWARE_FILE))
}

fn read(path: &Path) -> io::Result<Option<String>> {
    let file = match File::open(path) {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::PermissionDenied) => {
            return Ok(None);
        }
        file => file?,
    };
    let mut id = [0; 16];
    file.read_exact_at(&mut id, ID_OFFSET)?;
    Ok(Some(format!("{:032x}", u128::from_be_bytes(id))))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Linux 6.1 shows these bytes under QEMU with `-device vmgenid,guid=324e6eaf-d1d1-4bf6-bf41-b9bb6c91fb87`.
    #[test]
    fn id_is_read_from_the_firmware_file_of_qemu() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("raw");
        assert_eq!(read(&path).unwrap(), None);
        let mut bytes = vec![0; 4096];
        bytes[40..56].copy_from_slice(b"\xaf\x6e\x4e\x32\xd1\xd1\xf6\x4b\xbf\x41\xb9\xbb\x6c\x91\xfb\x87");
        std::fs::write(&path, bytes).unwrap();
        assert_eq!(read(&path).unwrap().unwrap(), "af6e4e32d1d1f64bbf41b9bb6c91fb87");
    }
}
