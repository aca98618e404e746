//! Reads the files of secrets and configs on this machine.

use crate::failure::Failure;
use std::{
    io::{self, Read},
    path::Path,
};
use wharf_model::FileKind;

/// Reads the file of a secret or config. `-` is standard input.
///
/// # Errors
/// If the file cannot be read or is too large.
pub fn read_file(path: &Path, kind: FileKind) -> io::Result<Vec<u8>> {
    let max_size = kind.max_size();
    let mut data = Vec::new();
    // Reading one byte more than the limit shows whether the file is too large.
    open(path)?.take(max_size as u64 + 1).read_to_end(&mut data)?;
    if data.len() > max_size {
        let message = format!("a {kind} can have at most {} KiB", max_size >> 10);
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, message));
    }
    Ok(data)
}

/// Reads a text file, such as a key, a certificate or credentials. `-` is standard input.
///
/// # Errors
/// If the file cannot be read, or is not text.
pub fn read_text(path: &Path) -> Result<String, Failure> {
    let text = open(path).and_then(|source| wharf_units::read_text(source, FileKind::Secret.max_size()));
    let explain = |error: io::Error| match error.kind() {
        io::ErrorKind::InvalidData => format!("{error} (openssl converts DER and PKCS #12 to PEM)"),
        _ => error.to_string(),
    };
    text.map_err(explain).map_err(Failure::of_file("read", path))
}

fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin()));
    }
    Ok(Box::new(std::fs::File::open(path)?))
}
