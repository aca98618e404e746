//! Reads the files of secrets and configs on this machine.

use crate::failure::Failure;
use std::{
    io::{self, Read},
    path::Path,
};
use wharf_cluster::model::FileKind;

/// Reads the file of a secret or config. `-` is standard input.
///
/// # Errors
/// If the file cannot be read or is too large.
pub fn read_file(path: &Path, kind: FileKind) -> io::Result<Vec<u8>> {
    let max_size = kind.max_size();
    let mut data = Vec::new();
    // Reading one byte more than the limit shows whether the file is too large.
    if path == Path::new("-") {
        io::stdin().lock().take(max_size as u64 + 1).read_to_end(&mut data)?;
    } else {
        std::fs::File::open(path)?.take(max_size as u64 + 1).read_to_end(&mut data)?;
    }
    if data.len() > max_size {
        let message = format!("a {kind} can have at most {} KiB", max_size >> 10);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(data)
}

/// Reads a file with a key, a certificate or credentials, in any Unicode encoding.
///
/// # Errors
/// If the file cannot be read, or is not text.
pub fn read_text(path: &Path) -> Result<String, Failure> {
    let failed = |cause: &str| Failure::failed(format!("cannot read {}: {cause}", path.display()));
    // The kind only selects the size limit.
    let bytes = read_file(path, FileKind::Secret).map_err(|error| failed(&error.to_string()))?;
    wharf_compose::encoding::decode(bytes)
        .map_err(|_| failed("it is no text; openssl converts DER and PKCS #12 to PEM"))
}
