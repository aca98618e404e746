//! Decrypts files that SOPS has encrypted with age. Each file has a data key, which is encrypted for each
//! recipient. Its names are plain, and its values are encrypted with the data key.
//!
//! The crate reads no files. Its errors contain no decrypted text.

mod file;
mod keys;
mod read;
mod tree;
mod write;

pub use file::{DataKey, EncryptedFile, Format, Variable, is_encrypted_value};
pub use keys::{Identity, unlock};

/// Reason why a file cannot be read or decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    fn new(message: impl Into<String>) -> Self {
        Error(message.into())
    }

    fn damaged(cause: impl std::fmt::Display) -> Self {
        Error(format!("{cause}; restore the file, and change it only with: sops edit FILE"))
    }
}
