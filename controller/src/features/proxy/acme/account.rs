//! Opens the cluster's account at its ACME CA, and provides the HTTP client for the library `instant_acme`.
//! The account's key is stored encrypted in the replicated state, so that all leaders use the same account.

use std::{pin::Pin, sync::Arc, time::Duration};

use anyhow::{Result, anyhow};
use bytes::Bytes;
use http::StatusCode;
use http_body_util::{BodyExt, Limited};
use instant_acme::{
    Account, BodyWrapper, BytesResponse, Error, ExternalAccountKey, HttpClient, Key, NewAccount,
};
use rustls_pki_types::PrivatePkcs8KeyDer;
use tokio::sync::Mutex;

use super::Failure;
use crate::core::{Core, vault::ProxySecret};
use wharf_model::{AcmeSettings, ExternalAccount, IssuerKey, ProxyRecord};
use wharf_replicated::command::Command;
use wharf_tls::http::{HttpError, create_internet_client};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest answer of the authority, in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
const UNKNOWN_ACCOUNT: &str = "urn:ietf:params:acme:error:accountDoesNotExist";

/// Cache of the open account at each CA, with the settings for which it was opened.
#[derive(Default)]
pub(super) struct Accounts(Mutex<Vec<(AcmeSettings, Account)>>);

impl Accounts {
    /// Returns the account, and creates it if the authority does not know its key.
    pub(super) async fn open(&self, core: &Core, settings: &AcmeSettings) -> Result<Account, Failure> {
        let mut current = self.0.lock().await;
        if let Some((_, account)) = current.iter().find(|(used, _)| used == settings) {
            return Ok(account.clone());
        }
        let url = settings.directory.clone();
        let ca_pem = settings.ca_pem.clone();
        let client =
            tokio::task::spawn_blocking(move || create_internet_client(&url, &ca_pem, REQUEST_TIMEOUT))
                .await
                .map_err(|error| error.to_string())?
                .map_err(|error| error.to_string())?;
        let connection = Connection(client);
        let contact = format!("mailto:{}", settings.email);
        let contacts = if settings.email.is_empty() { &[][..] } else { &[contact.as_str()] };
        let account = match &settings.external_account {
            Some(external) => open_bound(core, connection, &settings.directory, external, contacts).await?,
            None => open_unbound(core, connection, &settings.directory).await?,
        };
        if !contacts.is_empty() {
            account.update_contacts(contacts).await?;
        }
        current.retain(|(used, _)| used.directory != settings.directory);
        current.push((settings.clone(), account.clone()));
        Ok(account)
    }

    /// Clears the cache, so that the next request opens the account again.
    pub(super) async fn forget(&self) {
        self.0.lock().await.clear();
    }
}

/// Opens an account without External Account Binding. A new key is stored before its first use, so that all
/// leaders have the same account.
async fn open_unbound(core: &Core, connection: Connection, directory: &str) -> Result<Account, Failure> {
    let secret = match load_key(core, directory)? {
        Some(secret) => secret,
        None => {
            let (_, secret) = Key::generate_pkcs8()?;
            store_key(core, directory, &secret).await?;
            secret
        }
    };
    let key = (Key::from_pkcs8_der(secret.clone_key())?, secret.into());
    Ok(Account::builder_with_http(Box::new(connection)).create_from_key(key, directory.to_owned()).await?.0)
}

/// Opens an account with External Account Binding. Some CAs accept a binding only once, so it is sent only if
/// the CA does not know the stored key. The library then generates the key, which is stored afterwards.
async fn open_bound(
    core: &Core,
    connection: Connection,
    directory: &str,
    external: &ExternalAccount,
    contact: &[&str],
) -> Result<Account, Failure> {
    // Each binding has its own key in the state.
    let name = format!("{directory}#{}", external.id);
    let connect = || Account::builder_with_http(Box::new(connection.clone()));
    if let Some(secret) = load_key(core, &name)? {
        let key = (Key::from_pkcs8_der(secret.clone_key())?, secret.into());
        match connect().from_key(key, directory.to_owned()).await {
            // The CA has lost the account, so create a new one below.
            Err(Error::Api(problem)) if problem.r#type.as_deref() == Some(UNKNOWN_ACCOUNT) => {}
            found => return Ok(found?.0),
        }
    }
    let purpose = ProxySecret::ExternalAccount(&external.id);
    let secret = core.vault.decrypt_for_proxy(&core.published.state(), purpose, external.key.bytes());
    let binding = ExternalAccountKey::new(
        external.id.clone(),
        &secret.map_err(|status| anyhow!("{}", status.message()))?,
    );
    let request = NewAccount { contact, terms_of_service_agreed: true, only_return_existing: false };
    let (account, credentials) = connect().create(&request, directory.to_owned(), Some(&binding)).await?;
    store_key(core, &name, credentials.private_key()).await?;
    Ok(account)
}

fn load_key(core: &Core, name: &str) -> Result<Option<PrivatePkcs8KeyDer<'static>>> {
    let state = core.published.state();
    let Some(stored) = state.issuer_key(name) else { return Ok(None) };
    let secret = core.vault.decrypt_for_proxy(&state, ProxySecret::IssuerKey(name), stored.secret.bytes());
    Ok(Some(secret.map_err(|status| anyhow!("{}", status.message()))?.into()))
}

async fn store_key(core: &Core, name: &str, key: &PrivatePkcs8KeyDer<'_>) -> Result<()> {
    let secret = core.vault.encrypt_for_proxy(
        &core.published.state(),
        ProxySecret::IssuerKey(name),
        key.secret_pkcs8_der(),
    );
    let secret = secret.map_err(|status| anyhow!("{}", status.message()))?;
    // `public` is for the certificate of a CA. An account has none.
    let record = ProxyRecord::Key(Arc::new(IssuerKey { name: name.into(), public: String::new(), secret }));
    Ok(core.proposer.propose(/* request */ None, Command::StoreProxyRecord { record }).await.map(drop)?)
}

/// Sends the requests of the ACME library.
#[derive(Clone)]
struct Connection(reqwest::Client);

impl HttpClient for Connection {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> Pin<Box<dyn Future<Output = Result<BytesResponse, Error>> + Send>> {
        let client = self.0.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_err(|error| Error::Other(error.into()))?.to_bytes();
            let host = head.uri.host().unwrap_or_default().to_owned();
            // RFC 8555 demands this header.
            let request = client
                .request(head.method, head.uri.to_string())
                .header("user-agent", "wharf")
                .headers(head.headers);
            let failed = |error: reqwest::Error| {
                Error::Other(format!("the leader cannot reach {host}: {}", HttpError::from(error)).into())
            };
            let response = http::Response::from(request.body(body).send().await.map_err(failed)?);
            let response = response.map(|body| Limited::new(body, MAX_RESPONSE_BYTES));
            // The library's errors lack the header `Retry-After`, so create the error for a busy CA here.
            if matches!(response.status(), StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
                let (head, body) = response.into_parts();
                let body = body.collect().await.unwrap_or_default().to_bytes();
                return Err(Error::Other(
                    Failure::from_busy_answer(head.status, &head.headers, &body).into(),
                ));
            }
            Ok(response.into())
        })
    }
}
