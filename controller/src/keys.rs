//! Keys of a controller: those of certificates, and the one that encrypts secrets.

pub(crate) mod api;
pub(crate) mod authority;
pub(crate) mod holders;
pub(crate) mod renew;
pub mod vault;
