//! Operations on files that are safe while containers change them, and their errors.

#[cfg(any(test, not(target_os = "linux")))]
pub(crate) mod beneath;
pub(crate) mod entries;
pub mod fs_error;
pub(crate) mod remove;
#[cfg(target_os = "linux")]
pub(crate) mod root_path;
