//! Decides which TLS certificates the routes need, who issues them, and when. The leader obtains them.
//!
//! A certificate comes from one of three issuers: an admin who has uploaded it (`User`), a CA that speaks
//! ACME, or the cluster's own CA, which serves internal names. "Authority" means a CA. The record of a
//! certificate also has its failed attempts, from which the backoff and the next ACME challenge are derived.

use super::Routing;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use wharf_model::{
    AcmeSettings, ChallengeKind, IssuedCertificate, Issuer, LETS_ENCRYPT, LETS_ENCRYPT_STAGING,
    SiteCertificate, ids::Timestamp,
};
use wharf_replicated::state::State;
use wharf_routes::{
    control::Entrance,
    host::{ADOPTED_SUFFIX, covers, is_internal, is_within},
    labels::{Router, Tls},
};

/// Name of the certificate that proxies present for a host without a certificate. Clients show this name in
/// their error message.
pub const FALLBACK_NAME: &str = "no-certificate.invalid";
/// Delays after the first failures. Let's Encrypt allows five failed checks of a name in an hour.
const RETRY_DELAYS: [Duration; 4] = [
    Duration::from_secs(10),
    Duration::from_secs(60),
    Duration::from_secs(10 * 60),
    Duration::from_secs(100 * 60),
];
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Validity of the certificates of the cluster's authority.
pub const OWN_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);
/// Longest pause that an authority can ask for. The limits of Let's Encrypt apply to a week.
const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);
/// A missing renewal is reported when the certificate expires within this time.
const WARNING_TIME: Duration = Duration::from_secs(21 * 24 * 3600);
/// The successor of an adopted certificate is requested this long before its end, as Traefik would.
const SUCCESSION_TIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// Time after which a due renewal counts as missing.
const RENEWAL_TIME: Duration = Duration::from_secs(10 * 60);
/// Longest stored reason of a failure, in characters.
const MAX_PROBLEM_LENGTH: usize = 1000;
/// Number of kinds of ACME challenges: HTTP, TLS-ALPN and DNS.
const CHALLENGE_KINDS: u32 = 3;

/// Value of `due` for an attempt that an admin has asked for.
const DUE_ON_REQUEST: Timestamp = Timestamp(0);

/// Certificates that routes use, by issuer and name, each with the stacks of these routes.
pub type WantedCertificates = BTreeMap<(Issuer, String), BTreeSet<String>>;

/// Returns the certificates that the routes use at a time. Each host name is served by the first of:
///
/// 1. a valid certificate that an admin has uploaded, and that covers the name. An adopted one gives way
///    to ACME 30 days before its end
/// 2. the wildcard of its domain, if a route asks for that wildcard and it can be obtained
/// 3. a certificate of its own
#[must_use]
pub fn list_wanted(state: &State, routing: &Routing, now: Timestamp) -> WantedCertificates {
    let requested = list_requested_names(state, routing);
    let valid_uploads: Vec<_> = state
        .site_certificates()
        .filter(|certificate| certificate.issuer == Issuer::User)
        .filter_map(|upload| {
            Some((&upload.name, upload.issued.as_ref().filter(|issued| issued.expires > now)?))
        })
        .collect();
    let mut wanted = WantedCertificates::new();
    for ((issuer, host), stacks) in &requested {
        // The wildcard of `www.example.org` is `*.example.org`.
        let wildcard = host.split_once('.').map(|(_, domain)| (*issuer, format!("*.{domain}")));
        let needs_successor = |name: &str, issued: &IssuedCertificate| {
            *issuer == Issuer::Acme
                && name.ends_with(ADOPTED_SUFFIX)
                && issued.expires <= now.plus(SUCCESSION_TIME)
        };
        let key = if let Some((name, _)) = valid_uploads.iter().find(|(name, issued)| {
            issued.names.iter().any(|name| covers(name, host)) && !needs_successor(name, issued)
        }) {
            (Issuer::User, name.to_string())
        } else if let Some(wildcard) = wildcard
            && requested.contains_key(&wildcard)
            && (*issuer == Issuer::Cluster || !is_wildcard_failing(state, &wildcard.1, now))
        {
            wildcard
        } else {
            (*issuer, host.clone())
        };
        wanted.entry(key).or_default().extend(stacks.iter().cloned());
    }
    wanted
}

/// Returns the host names and wildcards for which the HTTPS routes ask, as if each got a certificate of its
/// own.
fn list_requested_names(state: &State, routing: &Routing) -> WantedCertificates {
    let acme = &state.proxy_settings().acme;
    let mut requested = WantedCertificates::new();
    for (route, source) in
        routing.table.routes.iter().zip(&routing.sources).filter(|(route, _)| route.serves_https)
    {
        requested.entry((Issuer::Cluster, FALLBACK_NAME.to_owned())).or_default();
        let router = &source.router;
        for host in router.list_certificate_hosts() {
            requested
                .entry((choose_issuer(acme, router.tls, host), host.to_owned()))
                .or_default()
                .insert(route.stack.clone());
        }
    }
    requested
}

/// Returns whether an ACME wildcard is given up, because it lacks the DNS challenge or its last attempt has
/// failed.
///
/// Each name then gets a certificate of its own. That publishes the names and uses up the authority's limits,
/// so a wildcard that has been issued is only given up on its last day.
fn is_wildcard_failing(state: &State, wildcard: &str, now: Timestamp) -> bool {
    let acme = &state.proxy_settings().acme;
    let has_dns_challenge = acme.dns.is_some() && acme.challenges.contains(&ChallengeKind::Dns);
    let certificate = state.site_certificate(Issuer::Acme, wildcard);
    let issued = certificate.and_then(|certificate| certificate.issued.as_ref());
    (!has_dns_challenge || certificate.is_some_and(|certificate| certificate.failures > 0))
        && issued.is_none_or(|issued| issued.expires <= now.plus(DAY))
}

/// Returns who issues the certificate for a host name. Public authorities cannot issue one for an internal
/// name. A private ACME authority, which is configured with `ca_pem`, gets all names except `localhost` and
/// IP addresses.
pub(super) fn choose_issuer(acme: &AcmeSettings, tls: Tls, host: &str) -> Issuer {
    let suits_private_authority =
        !acme.ca_pem.is_empty() && !is_within(host, "localhost") && host.parse::<std::net::IpAddr>().is_err();
    let uses_acme =
        tls == Tls::Public && !acme.directory.is_empty() && (suits_private_authority || !is_internal(host));
    if uses_acme { Issuer::Acme } else { Issuer::Cluster }
}

/// Returns whether the leader should get a certificate now. It never gets an admin's certificate. Others are
/// due if they have no record yet, or if:
///
/// * the time of the next attempt has come, or
/// * the settings name a better ACME authority, or
/// * the certificate is not valid yet
#[must_use]
pub fn is_due(state: &State, issuer: Issuer, name: &str, now: Timestamp) -> bool {
    let directory = &state.proxy_settings().acme.directory;
    // Clients may not trust a newly configured authority yet. So it replaces a certificate early only if it
    // cannot be worse: the old authority is Let's Encrypt's staging server, or the new one is Let's Encrypt.
    let has_better_authority = |certificate: &SiteCertificate| {
        let is_better =
            |old: &String| old != directory && (old == LETS_ENCRYPT_STAGING || directory == LETS_ENCRYPT);
        issuer == Issuer::Acme
            && certificate.failures == 0
            && certificate.issued.as_ref().is_none_or(|issued| is_better(&issued.directory))
    };
    // A certificate of the cluster that expires more than a full lifetime from now was issued while the
    // clocks were ahead.
    let is_not_yet_valid = |certificate: &SiteCertificate| {
        issuer == Issuer::Cluster
            && certificate.failures == 0
            && certificate.issued.as_ref().is_some_and(|issued| issued.expires > now.plus(OWN_LIFETIME))
    };
    issuer != Issuer::User
        && state.site_certificate(issuer, name).is_none_or(|certificate| {
            certificate.due <= now || has_better_authority(certificate) || is_not_yet_valid(certificate)
        })
}

/// Returns the settings for the ACME requests about a name whose current certificate is `issued`.
///
/// No client trusts Let's Encrypt's staging server. While the settings name it, a valid certificate of
/// another authority is renewed at that authority.
#[must_use]
pub fn choose_acme_settings(
    state: &State,
    issued: Option<&IssuedCertificate>,
    now: Timestamp,
) -> AcmeSettings {
    let mut settings = state.proxy_settings().acme.clone();
    if settings.directory == LETS_ENCRYPT_STAGING
        && let Some(issued) = issued
        && issued.expires > now
        && issued.directory != LETS_ENCRYPT_STAGING
    {
        settings.directory.clone_from(&issued.directory);
        // The binding belongs to the configured authority, and must not be sent to another.
        settings.external_account = None;
    }
    settings
}

/// Returns the names for which all routes ask for a certificate of the cluster's authority.
#[must_use]
pub fn list_private_hosts(routing: &Routing) -> BTreeSet<String> {
    let list = |tls| {
        let routers =
            routing.sources.iter().map(|source| &source.router).filter(move |router| router.tls == tls);
        routers.flat_map(Router::list_certificate_hosts)
    };
    let public: BTreeSet<&str> = list(Tls::Public).collect();
    list(Tls::Internal).filter(|host| !public.contains(host)).map(str::to_owned).collect()
}

/// Returns whether the proxies get a certificate. `private_hosts` is the result of `list_private_hosts`.
///
/// An ACME certificate would outrank the cluster's own. So it is withheld while the settings or the routes
/// assign its name to the cluster's authority. It stays stored, in case they change back.
#[must_use]
pub fn is_served(state: &State, private_hosts: &BTreeSet<String>, certificate: &SiteCertificate) -> bool {
    certificate.issuer != Issuer::Acme
        || (choose_issuer(&state.proxy_settings().acme, Tls::Public, &certificate.name) == Issuer::Acme
            && !private_hosts.contains(&*certificate.name))
}

/// Returns whether a certificate that routes use nears its end, and will not be renewed without a person.
#[must_use]
pub fn expires_soon(certificate: &SiteCertificate, now: Timestamp) -> bool {
    let is_stuck = certificate.issuer == Issuer::User
        || certificate.failures > 0
        || certificate.due.plus(RENEWAL_TIME) <= now;
    is_stuck && certificate.issued.as_ref().is_some_and(|issued| issued.expires <= now.plus(WARNING_TIME))
}

/// Returns the stacks whose routes have lost an admin's certificate by its expiry, and have none of a public
/// authority instead.
#[must_use]
pub fn list_deprived_stacks(
    state: &State,
    wanted: &WantedCertificates,
    certificate: &SiteCertificate,
    now: Timestamp,
) -> BTreeSet<String> {
    let Some(expired) = certificate
        .issued
        .as_ref()
        .filter(|issued| certificate.issuer == Issuer::User && issued.expires <= now)
    else {
        return BTreeSet::new();
    };
    let is_deprived = |issuer: Issuer, name: &str| {
        let issued = state.site_certificate(issuer, name).and_then(|other| other.issued.as_ref());
        let is_replaced = issuer != Issuer::Cluster && issued.is_some_and(|issued| issued.expires > now);
        !is_replaced && expired.names.iter().any(|own| covers(own, name))
    };
    let deprived = wanted.iter().filter(|((issuer, name), _)| is_deprived(*issuer, name));
    deprived.flat_map(|(_, stacks)| stacks.iter().cloned()).collect()
}

/// Returns the rank of a certificate. Of the valid ones for a name, proxies use one with the highest rank.
#[must_use]
pub fn rank_certificate(certificate: &SiteCertificate) -> u32 {
    let is_for_trials =
        certificate.issued.as_ref().is_some_and(|issued| issued.directory == LETS_ENCRYPT_STAGING);
    match certificate.issuer {
        Issuer::Cluster => 0,
        Issuer::Acme if is_for_trials => 1,
        Issuer::Acme => 2,
        Issuer::User => 3,
    }
}

/// Returns whether the requests for a name have failed, and no valid certificate of ACME or of an admin
/// covers it.
#[must_use]
pub fn lacks_certificate(state: &State, host: &str, now: Timestamp) -> bool {
    let others = state.site_certificates().filter(|certificate| certificate.issuer != Issuer::Cluster);
    let mut valid =
        others.filter_map(|certificate| certificate.issued.as_ref()).filter(|issued| issued.expires > now);
    state.site_certificate(Issuer::Acme, host).is_some_and(|certificate| certificate.failures > 0)
        && !valid.any(|issued| issued.names.iter().any(|name| covers(name, host)))
}

/// Returns the entrances (HTTP, HTTPS) at which at least one proxy listens.
#[must_use]
pub fn list_entrances(state: &State, routing: &Routing) -> BTreeSet<Entrance> {
    state.nodes().flat_map(|node| routing.list_ports(state, node)).map(|(entrance, _)| entrance).collect()
}

/// Returns the challenge for the next attempt. After a failure, another challenge is tried, unless the
/// authority has only put the attempt off.
///
/// # Errors
/// Returns the reason if no challenge is possible.
pub fn choose_challenge(
    state: &State,
    entrances: &BTreeSet<Entrance>,
    name: &str,
) -> Result<ChallengeKind, &'static str> {
    let acme = &state.proxy_settings().acme;
    let is_wildcard = name.starts_with('*');
    if entrances.is_empty() {
        return Err("no proxy has a port; see: wharf proxy show");
    }
    let is_possible = |kind: &ChallengeKind| match kind {
        ChallengeKind::Http => !is_wildcard && entrances.contains(&Entrance::Http),
        ChallengeKind::TlsAlpn => !is_wildcard && entrances.contains(&Entrance::Https),
        ChallengeKind::Dns => acme.dns.is_some(),
    };
    let possible: Vec<ChallengeKind> = acme.challenges.iter().copied().filter(is_possible).collect();
    let certificate = state.site_certificate(Issuer::Acme, name);
    let failures = certificate
        .map_or(0, |certificate| certificate.failures.saturating_sub(certificate.postponements) as usize);
    let reason = if is_wildcard {
        "a wildcard needs the challenge dns; see: wharf proxy set --dns-provider"
    } else {
        "none of the allowed challenges is possible; see: wharf proxy show"
    };
    if possible.is_empty() { Err(reason) } else { Ok(possible[failures % possible.len()]) }
}

/// Returns the record of a certificate after a failed attempt. An older certificate stays in use. `pause` is
/// set if the authority has put the attempt off, and is the time that it asks for.
#[must_use]
pub fn record_failure(
    state: &State,
    issuer: Issuer,
    name: &str,
    problem: &str,
    pause: Option<Duration>,
    now: Timestamp,
) -> SiteCertificate {
    let certificate = state.site_certificate(issuer, name);
    let (issued, failures) =
        certificate.map_or((None, 0), |certificate| (certificate.issued.clone(), certificate.failures));
    let is_manual = certificate.is_some_and(|certificate| certificate.due == DUE_ON_REQUEST);
    let postponements = certificate.map_or(0, |certificate| certificate.postponements);
    // The count of failures selects both the delay and the next challenge. An attempt that an admin has asked
    // for restarts the backoff, but keeps the remainder, so that the challenges still take turns.
    let (failures, postponements) = if is_manual {
        (failures.saturating_sub(postponements) % CHALLENGE_KINDS, 0)
    } else {
        (failures, postponements)
    };
    let asked_pause = Duration::from_secs(pause.unwrap_or_default().min(MAX_PAUSE).as_secs());
    let mut delay = RETRY_DELAYS.get(failures as usize).copied().unwrap_or(DAY).max(asked_pause);
    // Some attempts must remain before a certificate with a short life expires. So the delay is capped at
    // half of the remaining validity, but that cap is at least 20 minutes.
    let remaining_validity =
        issued.as_ref().map_or(Duration::ZERO, |issued| issued.expires.duration_since(now));
    if !remaining_validity.is_zero() {
        delay = delay.min((remaining_validity / 2).max(RETRY_DELAYS[2] * 2));
    }
    let problem = problem.chars().take(MAX_PROBLEM_LENGTH).collect();
    SiteCertificate {
        issuer,
        name: name.into(),
        issued,
        due: now.plus(delay),
        failures: failures.saturating_add(1),
        postponements: postponements.saturating_add(u32::from(pause.is_some())),
        problem,
    }
}

/// Returns the certificates that no route wants, and that can be removed. Certificates from admins are never
/// removed.
///
/// Authorities limit the number of certificates and of failures, and a route may return. So an ACME
/// certificate stays until it expires, and a record of failed attempts until a day after its next attempt was
/// due.
pub fn list_obsolete<'a>(
    state: &'a State,
    wanted: &'a WantedCertificates,
    now: Timestamp,
) -> impl Iterator<Item = &'a SiteCertificate> {
    let is_obsolete = move |certificate: &&SiteCertificate| match certificate.issuer {
        Issuer::User => false,
        _ if wanted.contains_key(&(certificate.issuer, certificate.name.to_string())) => false,
        Issuer::Cluster => true,
        Issuer::Acme => {
            certificate.issued.as_ref().map_or(certificate.due.plus(DAY), |issued| issued.expires) <= now
        }
    };
    state.site_certificates().map(|certificate| &**certificate).filter(is_obsolete)
}
