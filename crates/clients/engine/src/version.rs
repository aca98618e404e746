//! Versions of Docker's API. Clients name one in the path: `/v1.41/containers/json`.

use std::{fmt, str::FromStr};

/// Version of Docker that this API corresponds to.
pub(crate) const DOCKER_VERSION: &str = "28.5.2";

/// Version of the API, `1.N`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ApiVersion(pub(crate) u16);

impl ApiVersion {
    /// Lowest supported version. Traefik and older tools use it.
    pub(crate) const MIN: ApiVersion = ApiVersion(24);
    /// Highest supported version, which requests without a version get.
    pub(crate) const MAX: ApiVersion = ApiVersion(51);
}

impl fmt::Display for ApiVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "1.{}", self.0)
    }
}

impl FromStr for ApiVersion {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let minor = text.strip_prefix("1.").ok_or(())?;
        let is_number = !minor.is_empty() && minor.bytes().all(|byte| byte.is_ascii_digit());
        if is_number { minor.parse().map(ApiVersion).map_err(|_| ()) } else { Err(()) }
    }
}
