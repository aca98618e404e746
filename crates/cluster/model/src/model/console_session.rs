//! Sessions of the web console. A browser logs in by opening a one-time link, which it exchanges for a
//! cookie. Both are stored as a `ConsoleSession`.

use super::HolderRole;
use crate::ids::Timestamp;
use serde::{Deserialize, Serialize};

/// Login of a browser, or a one-time link for such a login. It belongs to the holder of a certificate, and
/// has the rights that this holder has at the time of each request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsoleSession {
    /// SHA-256 of the random secret in the cookie or the link, in hexadecimal digits.
    pub hash: String,
    /// Role in the holder's certificate: a user or an admin.
    pub role: HolderRole,
    /// Id in that certificate.
    pub holder: String,
    /// End of its validity.
    pub expires: Timestamp,
    /// True for a link. A link can only be exchanged for a login, and only once.
    pub is_link: bool,
}

impl ConsoleSession {
    /// Returns whether it has not expired at this time.
    #[must_use]
    pub fn is_valid_at(&self, now: Timestamp) -> bool {
        self.expires > now
    }
}
