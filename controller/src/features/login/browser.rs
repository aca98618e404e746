//! Console login with OpenID Connect: the authorization code flow with PKCE (RFC 7636).
//!
//! 1. `begin` returns the URL of the provider's login page, to which the browser is redirected.
//! 2. The provider sends the browser back with a code. `finish` exchanges the code for an identity token, and
//!    logs its holder in.
//!
//! The controller stores nothing between the steps. The browser keeps a random secret, from which `state`,
//! `nonce` and the PKCE challenge are derived.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use tokio::sync::{Mutex, Semaphore};
use tonic::Status;

use super::{
    Attempt, ProvenId, ProviderKeys,
    providers::{find_provider, log_in},
    record_attempt,
};
use crate::core::Core;
use wharf_identity::oidc::{IdToken, ProviderClient, Url};
use wharf_model::Provider;
use wharf_proto::v1::IdentityToken;
use wharf_replicated::state::State;

/// Time for which the result of OIDC discovery is cached, also a failure. This limits the requests that
/// unauthenticated callers can cause.
const DISCOVERY_TIME: Duration = Duration::from_secs(30);
/// Largest number of codes that are exchanged at the same time.
const MAX_EXCHANGES: usize = 16;

/// Attempt of one browser to log in.
pub(crate) struct BrowserLogin {
    /// Name of the provider.
    pub(crate) provider: String,
    /// Random text that only this browser has. It is the verifier of PKCE.
    pub(crate) secret: String,
    /// Address to which the provider sends the browser back.
    pub(crate) redirect: String,
}

impl BrowserLogin {
    /// Derives a value from the secret of this attempt. The value does not reveal the secret.
    fn derive(&self, purpose: &str) -> String {
        hash(&format!("{purpose} {} {}", self.provider, self.secret))
    }
}

fn hash(text: &str) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, text.as_bytes()))
}

/// Provider with the endpoints that OIDC discovery has returned.
struct Discovered {
    settings: Provider,
    client: ProviderClient,
    /// Authorization endpoint: the page on which a person logs in.
    page: Url,
    token_url: Url,
}

/// Cached result of OIDC discovery for one provider.
struct Discovery {
    /// Version of the provider's record.
    version: u64,
    time: Instant,
    result: Result<Arc<Discovered>, String>,
}

/// Connections of this controller to the providers.
pub(crate) struct BrowserLogins {
    keys: ProviderKeys,
    discoveries: Mutex<BTreeMap<String, Discovery>>,
    exchanges: Semaphore,
}

impl Default for BrowserLogins {
    fn default() -> Self {
        BrowserLogins {
            keys: ProviderKeys::default(),
            discoveries: Mutex::default(),
            exchanges: Semaphore::new(MAX_EXCHANGES),
        }
    }
}

impl BrowserLogins {
    /// Returns the provider's page on which the person logs in.
    pub(crate) async fn begin(&self, state: &State, login: &BrowserLogin) -> Result<Url, Status> {
        let provider = self.discover(state, &login.provider).await?;
        let scopes = provider.settings.scopes.iter().filter(|scope| *scope != "openid");
        let mut page = provider.page.clone();
        page.query_pairs_mut().extend_pairs([
            ("response_type", "code".to_owned()),
            ("client_id", provider.settings.client_id.clone()),
            ("redirect_uri", login.redirect.clone()),
            ("scope", scopes.fold("openid".to_owned(), |all, scope| format!("{all} {scope}"))),
            ("state", login.derive("state")),
            ("nonce", login.derive("nonce")),
            ("code_challenge", hash(&login.secret)),
            ("code_challenge_method", "S256".to_owned()),
        ]);
        Ok(page)
    }

    /// Checks the parameters with which a browser has returned, and creates or updates the account of its
    /// user.
    pub(crate) async fn finish(
        &self,
        core: &Core,
        address: SocketAddr,
        login: &BrowserLogin,
        fields: &BTreeMap<String, String>,
    ) -> Result<ProvenId, Status> {
        let mut attempt = Attempt::begin("provider", address);
        let result = match self.fetch_tokens(&core.published.state(), login, fields).await {
            Ok(proof) => log_in(core, &self.keys, &proof, &mut attempt).await,
            Err(status) => Err(status),
        };
        attempt.method.push_str(" at the console");
        record_attempt(core, &attempt, result.as_ref().err()).await;
        result
    }

    /// Checks the provider's response in `fields`, and exchanges its code for the tokens.
    async fn fetch_tokens(
        &self,
        state: &State,
        login: &BrowserLogin,
        fields: &BTreeMap<String, String>,
    ) -> Result<IdentityToken, Status> {
        let refuse = |reason: &str| Status::unauthenticated(format!("the login has failed: {reason}"));
        // Prevents login CSRF: any page can send a browser here with the code of somebody else.
        if fields.get("state") != Some(&login.derive("state")) {
            return Err(refuse("the answer belongs to another attempt; try again"));
        }
        let provider = self.discover(state, &login.provider).await?;
        let Provider { issuer, client_id, client_secret, .. } = &provider.settings;
        // Prevents a mix-up attack, in which a code is sent to the wrong provider (RFC 9207).
        if fields.get("iss").is_some_and(|named| named != issuer) {
            return Err(refuse("the browser has returned from another issuer"));
        }
        let describe_refusal =
            |error: Option<&str>| refuse(&format!("the provider says {:.80?}", error.unwrap_or("nothing")));
        let code =
            fields.get("code").ok_or_else(|| describe_refusal(fields.get("error").map(String::as_str)))?;
        let _permit = (self.exchanges.try_acquire())
            .map_err(|_| Status::resource_exhausted("too many people are logging in; try again"))?;
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code.as_str()),
            ("redirect_uri", login.redirect.as_str()),
            ("code_verifier", login.secret.as_str()),
            ("client_id", client_id.as_str()),
        ];
        if !client_secret.is_empty() {
            form.push(("client_secret", client_secret.as_str()));
        }
        let reply = provider.client.post(&provider.token_url, &form).await;
        let reply = reply.map_err(|error| refuse(&error.to_string()))?;
        let token = if reply.is_success { reply.body["id_token"].as_str() } else { None };
        let token = token.ok_or_else(|| describe_refusal(reply.body["error"].as_str()))?;
        let parsed = token.parse::<IdToken>().map_err(|error| refuse(&error.to_string()))?;
        if parsed.find_text("nonce") != Some(login.derive("nonce").as_str()) {
            return Err(refuse("the identity token belongs to another login (claim nonce)"));
        }
        let access_token = reply.body["access_token"].as_str().unwrap_or_default().to_owned();
        Ok(IdentityToken { provider: login.provider.clone(), token: token.to_owned(), access_token })
    }

    /// Returns the endpoints of a provider for people. The lock is held during the request, so that
    /// concurrent logins share it.
    async fn discover(&self, state: &State, name: &str) -> Result<Arc<Discovered>, Status> {
        let found = find_provider(state, name).filter(|(_, provider)| !provider.is_for_jobs);
        let (version, settings) = found.ok_or_else(|| Status::not_found("there is no such provider"))?;
        let mut discoveries = self.discoveries.lock().await;
        discoveries.retain(|_, cached| cached.time.elapsed() < DISCOVERY_TIME);
        let cached = discoveries.get(name).filter(|cached| cached.version == version);
        let result = match cached {
            Some(cached) => cached.result.clone(),
            None => {
                let result =
                    read_addresses(settings).await.map(Arc::new).map_err(|error| format!("{error:#}"));
                discoveries.insert(
                    name.to_owned(),
                    Discovery { version, time: Instant::now(), result: result.clone() },
                );
                result
            }
        };
        result.map_err(|reason| Status::failed_precondition(format!("cannot use provider {name}: {reason}")))
    }
}

async fn read_addresses(settings: &Provider) -> anyhow::Result<Discovered> {
    let client = ProviderClient::new(&settings.issuer, &settings.ca_pem)?;
    let endpoints = client.discover(&settings.issuer).await?;
    let Some((page, token_url)) = endpoints.authorization.zip(endpoints.token) else {
        anyhow::bail!("it has no authorization_endpoint or no token_endpoint");
    };
    Ok(Discovered { settings: settings.clone(), client, page, token_url })
}
