//! What QEMU, libvirt and libnbd need to open an export.

use std::fmt;

use serde::Serialize;
use shimai_api::view::ExportView;
use shimai_nbd::uri;

/// How long a guest's requests wait for a connection before they fail. `shimai map` has the same default.
const RECONNECT_SECONDS: u32 = 300;

/// How long a starting guest waits for its disk. After a power cut, its host may be up before the cluster.
const OPEN_SECONDS: u32 = 120;

#[derive(Serialize)]
pub(super) struct Instructions {
    /// The directory of the credentials.
    credentials: String,
    uri: String,
    /// The arguments of QEMU.
    qemu: [String; 4],
    /// The `disk` element of a domain.
    libvirt: String,
}

impl Instructions {
    /// The catalog allows no character in names and addresses that would need escaping.
    pub(super) fn new(volume: &str, export: &ExportView, directory: &str) -> Self {
        let ExportView { address, port, name, resizable_name, .. } = export;
        let name = resizable_name.as_ref().unwrap_or(name);
        let name = format!("{name}/writethrough");
        let (mode, element) =
            if export.is_read_only { ("read-only=on", "\n  <readonly/>") } else { ("discard=unmap", "") };
        let object = format!("tls-creds-x509,id=tls-{volume},endpoint=client,dir={}", directory.replace(',', ",,"));
        let server = format!("server.type=inet,server.host={address},server.port={port},server.keep-alive=on");
        let drive = format!(
            "if=virtio,driver=nbd,{server},export={name},tls-creds=tls-{volume},reconnect-delay={RECONNECT_SECONDS},\
             open-timeout={OPEN_SECONDS},{mode}"
        );
        let libvirt = format!(
            include_str!("disk.xml"),
            name = name,
            address = address,
            port = port,
            delay = RECONNECT_SECONDS,
            access = element
        );
        Self {
            credentials: directory.to_owned(),
            uri: format!("{}?tls-certificates={}", export.uri(), uri::escaped(directory)),
            qemu: ["-object".into(), object, "-drive".into(), drive],
            libvirt,
        }
    }
}

impl fmt::Display for Instructions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [_, object, _, drive] = self.qemu.each_ref().map(|argument| argument.replace('\'', r"'\''"));
        writeln!(f, "QEMU:\n  -object '{object}' \\\n  -drive '{drive}'\n")?;
        writeln!(f, "libvirt >= 9.2 (qemu.conf: nbd_tls_x509_cert_dir = {:?}):", self.credentials)?;
        self.libvirt.lines().try_for_each(|line| writeln!(f, "  {line}"))?;
        write!(f, "\nlibnbd, `shimai map`:\n  '{}'", self.uri)
    }
}

#[cfg(test)]
mod tests {
    use shimai_api::build;

    use super::*;

    #[test]
    fn directory_and_ipv6_address_are_escaped_for_each_program() {
        let export =
            build!(ExportView { address: "fd00::1".into(), port: 7, name: "data/id=1".into(), is_read_only: true });
        let text = Instructions::new("data", &export, "/a,b's").to_string();
        for expected in [
            r"dir=/a,,b'\''s' \",
            "server.host=fd00::1,",
            ",read-only=on'",
            "<host name='fd00::1' port='7'/>",
            "<readonly/>",
            "'nbds://[fd00::1]:7/data/id=1?tls-certificates=/a%2Cb%27s'",
        ] {
            assert!(text.contains(expected), "{expected}: {text}");
        }
    }
}
