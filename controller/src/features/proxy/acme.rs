//! Gets certificates from an ACME CA such as Let's Encrypt (RFC 8555), and asks it when to renew them (RFC
//! 9773).
//!
//! `request_certificate` creates an order, publishes the *answer* to each challenge, waits for the CA's
//! validation, and downloads the certificate. Answers for HTTP-01 and TLS-ALPN-01 are sent to the proxies on
//! all nodes, because the CA may connect to any of them. Answers for DNS-01 are TXT records at the DNS
//! provider.

mod account;
mod failure;

pub(super) use failure::Failure;

use std::{sync::Arc, time::Duration};

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeType, Identifier, KeyAuthorization,
    NewOrder, Order, OrderStatus, RetryPolicy,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    dns::DnsClient,
    pem::{MIN_RENEWAL_DELAY, check_pair, read_leaf},
};
use crate::{core::Core, leader::dispatcher::Sessions};
use account::Accounts;
use wharf_leader::routing::certificates::choose_acme_settings;
use wharf_model::{AcmeSettings, ChallengeKind, IssuedCertificate, Issuer, SiteCertificate, ids::Timestamp};
use wharf_routes::control::{Certificate, Challenge};

/// Longest wait for all proxies to have an answer. A node that is just being lost must not prevent the
/// request.
const PROXY_TIMEOUT: Duration = Duration::from_secs(15);
/// Longest duration of a request for a certificate, without the delay for name servers.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(300);
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(120));
/// Limits of the interval at which the CA is asked when to renew a certificate. RFC 9773 suggests them.
const MIN_QUESTION_INTERVAL: Duration = Duration::from_secs(60);
const MAX_QUESTION_INTERVAL: Duration = Duration::from_secs(86_400);
/// Interval after a question that has brought no advice. RFC 9773 suggests it too.
const INTERVAL_WITHOUT_ADVICE: Duration = Duration::from_secs(6 * 3600);

/// Limits of the time of a renewal, in thousandths of the certificate's validity.
const EARLIEST_RENEWAL: u64 = 1;
const LATEST_RENEWAL: u64 = 950;

/// Client of the cluster's ACME CA.
pub(super) struct AcmeClient {
    core: Arc<Core>,
    sessions: Arc<Sessions>,
    accounts: Accounts,
}

/// Result of asking the CA when to renew a certificate.
pub(super) struct RenewalAdvice {
    /// Time for the renewal; `None` if the CA has given no usable advice.
    pub(super) due: Option<Timestamp>,
    pub(super) ask_again_after: Duration,
}

/// Guard that removes a challenge's answer from the proxies when it is dropped.
struct PublishedAnswer<'a> {
    sessions: &'a Sessions,
    id: u64,
}

impl Drop for PublishedAnswer<'_> {
    fn drop(&mut self) {
        self.sessions.with_dispatcher(|dispatcher, _, _| dispatcher.remove_challenge(self.id));
    }
}

impl AcmeClient {
    pub(super) fn new(core: Arc<Core>, sessions: Arc<Sessions>) -> Self {
        AcmeClient { core, sessions, accounts: Accounts::default() }
    }

    /// Returns a new certificate for a name, or the reason for the failure.
    pub(super) async fn request_certificate(
        &self,
        name: &str,
        kind: ChallengeKind,
    ) -> Result<SiteCertificate, Failure> {
        let settings = {
            let state = self.core.published.state();
            let issued = state.site_certificate(Issuer::Acme, name).and_then(|known| known.issued.as_ref());
            choose_acme_settings(&state, issued, self.core.proposer.real_time())
        };
        let mut dns = match &settings.dns {
            Some(provider) if kind == ChallengeKind::Dns => {
                Some(DnsClient::open(&self.core, provider, &settings).await?)
            }
            _ => None,
        };
        let limit = REQUEST_TIMEOUT + dns.as_ref().map_or(Duration::ZERO, DnsClient::delay);
        let result = timeout(limit, self.complete_order(&settings, name, kind, dns.as_mut())).await;
        if let Some(dns) = dns {
            dns.remove_records().await;
        }
        let result =
            result.unwrap_or_else(|_| Err("the authority has not answered in time".to_owned().into()));
        if result.as_ref().is_err_and(|failure| !failure.is_busy()) {
            // The CA may have lost the account, so the next request opens it again.
            self.accounts.forget().await;
        }
        result
    }

    /// Takes an order from its creation to the certificate. `dns` is set for the challenge DNS-01.
    async fn complete_order(
        &self,
        settings: &AcmeSettings,
        name: &str,
        kind: ChallengeKind,
        mut dns: Option<&mut DnsClient>,
    ) -> Result<SiteCertificate, Failure> {
        let account = self.accounts.open(&self.core, settings).await?;
        let mut order = self.create_order(&account, settings, name).await?;
        let (challenge_type, challenge_name) = match kind {
            ChallengeKind::Http => (ChallengeType::Http01, "http-01"),
            ChallengeKind::TlsAlpn => (ChallengeType::TlsAlpn01, "tls-alpn-01"),
            ChallengeKind::Dns => (ChallengeType::Dns01, "dns-01"),
        };
        // Publish the answers, and ask the CA to validate them.
        let mut answers = Vec::new();
        let mut authorizations = order.authorizations();
        let mut requested = Ok(());
        while let Some(mut authorization) = authorizations.next().await.transpose()? {
            if authorization.status == AuthorizationStatus::Valid {
                continue;
            }
            let challenge = authorization.challenge(challenge_type.clone());
            let mut challenge = challenge
                .ok_or_else(|| format!("the authority does not offer the challenge {challenge_name}"))?;
            let proof = challenge.key_authorization();
            match (&mut dns, kind) {
                (Some(dns), _) => dns.add_record(name, &proof.dns_value()).await?,
                (None, ChallengeKind::Http) => answers.push(
                    self.publish(Challenge::Http(challenge.token.clone(), proof.as_str().to_owned())).await,
                ),
                (None, _) => answers.push(
                    self.publish(create_tls_answer(name, &proof).map_err(|error| error.to_string())?).await,
                ),
            }
            // A CA that validates quickly reports a failure in this response already. Keep the first error,
            // and explain it below like any other failed validation.
            let result = challenge.set_ready().await;
            if requested.is_ok() {
                requested = result;
            }
        }
        // Wait for the validation.
        let validation = match requested {
            Ok(()) => order.poll_ready(&POLLING).await,
            Err(error) => Err(error),
        };
        let validation = match validation.map_err(Failure::from) {
            // A busy CA has not rejected the answer. Pass on the pause that it asks for.
            Err(failure) if failure.is_busy() => return Err(failure),
            other => other,
        };
        drop(answers);
        if !matches!(validation, Ok(OrderStatus::Ready)) {
            let cause =
                find_failed_check(&mut order).await.or(validation.err().map(|failure| failure.problem));
            let hint = match kind {
                ChallengeKind::Http => format!("check that {name} leads to a node, and that port 80 is open"),
                ChallengeKind::TlsAlpn => {
                    format!("check that {name} leads to a node, and that port 443 is open")
                }
                ChallengeKind::Dns => dns.map(|dns| dns.advise()).unwrap_or_default(),
            };
            return Err(format!(
                "{challenge_name} failed: {}; {hint}",
                cause.unwrap_or_else(|| "the order is invalid".to_owned())
            )
            .into());
        }
        // Download the certificate.
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLLING).await?;
        let pair = check_pair(&chain, &key)
            .map_err(|cause| cause.context("the authority's certificate is unusable"))?;
        pair.into_record(&self.core, Issuer::Acme, name, &settings.directory)
            .map_err(|status| status.message().to_owned().into())
    }

    /// Creates an order. If the same CA has issued the current certificate, the order names that certificate
    /// as the one that it replaces, which exempts it from the CA's rate limits.
    async fn create_order(
        &self,
        account: &Account,
        settings: &AcmeSettings,
        name: &str,
    ) -> Result<Order, Failure> {
        let identifiers = [Identifier::Dns(name.to_owned())];
        let old = self
            .core
            .published
            .state()
            .site_certificate(Issuer::Acme, name)
            .and_then(|known| known.issued.clone());
        if let Some(replaced) =
            old.filter(|old| old.directory == settings.directory).and_then(|old| identify(&old))
        {
            match account
                .new_order(&NewOrder::new(&identifiers).replaces(replaced))
                .await
                .map_err(Failure::from)
            {
                // The CA refuses the replacement, so fall back to an ordinary order.
                Err(failure) if !failure.is_busy() => {}
                result => return result,
            }
        }
        Ok(account.new_order(&NewOrder::new(&identifiers)).await?)
    }

    /// Sends an answer to the proxies. Waits up to `PROXY_TIMEOUT` until all of them have it, because the CA
    /// may ask any of them.
    async fn publish(&self, answer: Challenge) -> PublishedAnswer<'_> {
        let id = self.sessions.with_dispatcher(|dispatcher, _, _| dispatcher.add_challenge(answer));
        let published = PublishedAnswer { sessions: &self.sessions, id };
        let deadline = Instant::now() + PROXY_TIMEOUT;
        while !self.sessions.with_dispatcher(|dispatcher, state, _| dispatcher.is_challenge_ready(state, id))
            && Instant::now() < deadline
        {
            sleep(Duration::from_millis(50)).await;
        }
        published
    }

    /// Asks the CA when to renew a certificate, and chooses a time within the window that it suggests.
    pub(super) async fn ask_about_renewal(&self, issued: &IssuedCertificate) -> RenewalAdvice {
        let settings =
            choose_acme_settings(&self.core.published.state(), Some(issued), self.core.proposer.real_time());
        let ask = async {
            let account = self.accounts.open(&self.core, &settings).await.ok()?;
            let (advice, delay) = account.renewal_info(&identify(issued)?).await.ok()?;
            let to_millis =
                |time: time::OffsetDateTime| u64::try_from(time.unix_timestamp()).ok()?.checked_mul(1000);
            let start = to_millis(advice.suggested_window.start)?;
            let end = to_millis(advice.suggested_window.end)?;
            // Choose a random point of the window. The fingerprint serves as the random number, so that each
            // question results in the same time.
            let random = u64::from_str_radix(issued.fingerprint.get(..16)?, 16).ok()?;
            let window_length = end.checked_sub(start)?;
            let offset = random.checked_rem(window_length)?;
            let validity = read_leaf(&issued.chain).ok()?.validity;
            // Wrong advice must neither cause a stream of requests, nor let the certificate expire.
            let earliest = validity.find_time_after(EARLIEST_RENEWAL);
            let latest = validity.find_time_after(LATEST_RENEWAL);
            let due = Timestamp(start + offset).clamp(earliest, latest);
            let due = due.max(self.core.proposer.real_time().plus(MIN_RENEWAL_DELAY));
            Some(RenewalAdvice {
                due: Some(due),
                ask_again_after: delay.clamp(MIN_QUESTION_INTERVAL, MAX_QUESTION_INTERVAL),
            })
        };
        ask.await.unwrap_or(RenewalAdvice { due: None, ask_again_after: INTERVAL_WITHOUT_ADVICE })
    }
}

/// Returns the id by which RFC 9773 names a certificate.
fn identify(issued: &IssuedCertificate) -> Option<CertificateIdentifier<'static>> {
    let leaf = read_leaf(&issued.chain).ok()?;
    CertificateIdentifier::try_from(&leaf.der).ok().map(CertificateIdentifier::into_owned)
}

/// Creates the certificate of TLS-ALPN-01 (RFC 8737).
fn create_tls_answer(name: &str, proof: &KeyAuthorization) -> Result<Challenge, rcgen::Error> {
    let mut params = rcgen::CertificateParams::new([name.to_owned()])?;
    let key = rcgen::KeyPair::generate()?;
    params.custom_extensions = vec![rcgen::CustomExtension::new_acme_identifier(proof.digest().as_ref())];
    let chain = params.self_signed(&key)?.pem();
    Ok(Challenge::Tls(Certificate {
        id: proof.dns_value(),
        names: vec![name.to_owned()],
        // These two fields only choose among the regular certificates of a name.
        rank: 0,
        expires: 0,
        chain,
        key: key.serialize_pem(),
    }))
}

/// Returns what the authority says about the failed check of an order.
async fn find_failed_check(order: &mut Order) -> Option<String> {
    let mut authorizations = order.authorizations();
    let mut authorization = authorizations.next().await?.ok()?;
    let challenges = &authorization.refresh().await.ok()?.challenges;
    challenges.iter().find_map(|challenge| challenge.error.as_ref()?.detail.clone())
}
