//! Reads the PEM files of users. The text outside their sections is a comment, and may have any bytes.

use std::path::Path;

use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::{Error, PemObject};
use shimai_io::files;
use shimai_model::encoding::{Decoded, decode};

/// Reads all sections of type `T`.
///
/// # Errors
/// The file cannot be read, or a section is malformed.
pub fn sections<T: PemObject>(path: &Path) -> Result<Vec<T>, Error> {
    T::pem_slice_iter(read(path)?.lossy().as_bytes()).collect()
}

/// Reads the first private key.
///
/// # Errors
/// The file cannot be read, or has no key.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(read(path)?.lossy().as_bytes())
}

fn read(path: &Path) -> Result<Decoded, Error> {
    Ok(decode(&files::read(path).map_err(Error::Io)?))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::CertificateDer;

    use super::*;

    #[test]
    fn byte_order_mark_and_latin_1_comment_are_ignored() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let pem = b"\xef\xbb\xbf-----BEGIN CERTIFICATE-----\r\nAQID\r\n-----END CERTIFICATE-----\r\nK\xe4se\r\n";
        std::fs::write(&file, pem).unwrap();
        assert_eq!(sections::<CertificateDer>(file.path()).unwrap(), [CertificateDer::from(vec![1, 2, 3])]);
    }
}
