//! The parts of OpenID Connect that controllers and `wharf` share.
//!
//! * `id_token`: parses identity tokens and checks their claims; `key_set`: checks their signatures
//! * `provider_client`: sends requests to a provider

mod id_token;
mod key_set;
mod provider_client;

pub use id_token::{Claims, IdToken, IdTokenError};
pub use key_set::KeySet;
pub use provider_client::{Endpoints, ProviderClient, ProviderError, Reply};
pub use reqwest::Url;
