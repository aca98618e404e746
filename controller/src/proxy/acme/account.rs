//! The cluster's account at its ACME authority, and the connection there.

use std::{pin::Pin, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use instant_acme::{Account, BodyWrapper, BytesResponse, Error, HttpClient, Key};
use rustls_pki_types::PrivatePkcs8KeyDer;
use tokio::sync::Mutex;

use super::describe_error;
use crate::{core::Core, keys::vault::ProxySecret};
use wharf_cluster::{
    command::Command,
    model::{AcmeSettings, IssuerKey, ProxyRecord},
};
use wharf_identity::outside_servers::{create_delivery_client, find_cause};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Largest answer of the authority, in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The open account, with the settings for which it was opened.
#[derive(Default)]
pub(super) struct Accounts(Mutex<Option<(AcmeSettings, Account)>>);

impl Accounts {
    /// Returns the account, and creates it if the authority does not know its key.
    pub(super) async fn open(&self, core: &Core, settings: &AcmeSettings) -> Result<Account, String> {
        let mut current = self.0.lock().await;
        if let Some((_, account)) = current.as_ref().filter(|(used, _)| used == settings) {
            return Ok(account.clone());
        }
        let secret = PrivatePkcs8KeyDer::from(
            find_key(core, &settings.directory).await.map_err(|error| format!("{error:#}"))?,
        );
        let key = (Key::from_pkcs8_der(secret.clone_key()).map_err(describe_error)?, secret.into());
        let ca_pem = settings.ca_pem.clone();
        let client = tokio::task::spawn_blocking(move || create_delivery_client(&ca_pem, REQUEST_TIMEOUT))
            .await
            .map_err(|error| error.to_string())??;
        let builder = Account::builder_with_http(Box::new(Connection(client)));
        let (account, _) =
            builder.create_from_key(key, settings.directory.clone()).await.map_err(describe_error)?;
        if !settings.email.is_empty() {
            account
                .update_contacts(&[&format!("mailto:{}", settings.email)])
                .await
                .map_err(describe_error)?;
        }
        *current = Some((settings.clone(), account.clone()));
        Ok(account)
    }

    pub(super) async fn forget(&self) {
        *self.0.lock().await = None;
    }
}

/// Returns the key for an authority. A new one is stored before its first use, so that all leaders have the same account.
async fn find_key(core: &Core, directory: &str) -> anyhow::Result<Vec<u8>> {
    let (state, purpose) = (core.published.state(), ProxySecret::IssuerKey(directory));
    if let Some(stored) = state.issuer_key(directory) {
        return Ok(core.vault.decrypt_for_proxy(&state, purpose, stored.secret.bytes())?);
    }
    let key = Key::generate_pkcs8()?.1.secret_pkcs8_der().to_vec();
    let record = IssuerKey {
        name: directory.into(),
        public: String::new(),
        secret: core.vault.encrypt_for_proxy(&state, purpose, &key)?,
    };
    core.proposer
        .propose(None, Command::StoreProxyRecord { record: ProxyRecord::Key(Arc::new(record)) })
        .await?;
    Ok(key)
}

/// Sends the requests of the ACME library.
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
            let failed =
                |error| Error::Other(format!("the leader cannot reach {host}: {}", find_cause(error)).into());
            let response = http::Response::from(request.body(body).send().await.map_err(failed)?);
            Ok(response.map(|body| Limited::new(body, MAX_RESPONSE_BYTES)).into())
        })
    }
}
