//! Removes secrets from values that are about to be printed.

use wharf_model::Blob;

pub(crate) fn redact_text(secret: &mut String) {
    "(redacted)".clone_into(secret);
}

pub(crate) fn redact_blob(secret: &mut Blob) {
    *secret = Blob::from(Vec::new());
}
