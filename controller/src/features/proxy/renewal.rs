//! Loop of the leader that gets and renews the TLS certificates of routes.
//!
//! Each pass compares the certificates that the routes need with the stored certificates. It removes obsolete
//! certificates, signs the certificates of the cluster's own CA at once, and starts a background job for each
//! ACME certificate. A job either orders a certificate that is due, or asks the CA when to renew it (ACME
//! Renewal Information, RFC 9773). Jobs are aborted when the loop ends, and the next leader repeats them.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::{
    task::{AbortHandle, JoinSet},
    time::Instant,
};

use super::{
    RecordLock,
    acme::{AcmeClient, Failure, RenewalAdvice},
    authority::SiteAuthority,
};
use crate::{
    core::{Core, propose::WriteError},
    leader::dispatcher::Sessions,
};
use wharf_leader::routing::{
    Routing,
    certificates::{
        WantedCertificates, choose_challenge, is_due, list_entrances, list_obsolete, list_wanted,
        record_failure,
    },
};
use wharf_model::{Issuer, ProxyRecord, SiteCertificate, ids::Timestamp};
use wharf_replicated::{command::Command, state::State};

/// Interval at which the loop looks for new routes and finished requests.
const INTERVAL: Duration = Duration::from_millis(200);
/// Interval at which it looks for certificates that are due.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Largest number of requests to an ACME authority at the same time.
const MAX_REQUESTS: usize = 8;
/// Largest number of certificates that one pass removes, and that the cluster's own CA issues in one pass.
const MAX_BATCH: usize = 100;

/// Tells when to ask the CA again about the renewal of a certificate.
struct NextQuestion {
    fingerprint: String,
    delay: Duration,
}

/// Background jobs for ACME certificates.
#[derive(Default)]
struct AcmeJobs {
    /// Only jobs that ask about a renewal have a result.
    jobs: JoinSet<Option<NextQuestion>>,
    /// Jobs by the names of their certificates.
    running: BTreeMap<String, AbortHandle>,
    /// Time of the next question about the renewal of each certificate, by its fingerprint.
    next_questions: BTreeMap<String, Instant>,
}

/// Runs while this controller leads.
pub(crate) async fn keep_certificates(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    let client = Arc::new(AcmeClient::new(core.clone(), sessions.clone()));
    let mut acme = AcmeJobs::default();
    // The dispatcher creates a new `Arc` whenever it derives the routes, so comparing pointers detects a
    // change.
    let mut handled_routing = Weak::new();
    let mut next_check = Instant::now();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let routing = sessions.with_dispatcher(|dispatcher, state, _| dispatcher.find_routing(state));
        let has_job_ended = acme.collect_results();
        let are_routes_unchanged = handled_routing.ptr_eq(&Arc::downgrade(&routing));
        if !has_job_ended && are_routes_unchanged && Instant::now() < next_check {
            continue;
        }
        handled_routing = Arc::downgrade(&routing);
        next_check = Instant::now() + CHECK_INTERVAL;
        let _changing = core.extension::<RecordLock>().0.lock().await;
        let state = core.published.state();
        let now = core.proposer.real_time();
        // The keys of certificates are stored encrypted, so wait until this controller has the cluster's
        // encryption key.
        if core.vault.key_for_new_data(&state).is_err() {
            continue;
        }
        let wanted = list_wanted(&state, &routing, now);
        // A silent cluster still signs with its own CA, but leaves the ACME account to its original.
        if !state.is_silent() {
            acme.start(&core, &client, &state, &routing, &wanted);
        }
        let removals = list_obsolete(&state, &wanted, now).take(MAX_BATCH);
        let mut commands: Vec<Command> = removals
            .map(|stored| Command::RemoveSiteCertificate {
                issuer: stored.issuer,
                name: stored.name.to_string(),
            })
            .collect();
        commands.extend(issue_own_certificates(&core, &state, &wanted, now).await);
        if !commands.is_empty() {
            core.proposer.propose_all(commands).await?;
            // The batches are limited, so more work may be left.
            next_check = Instant::now();
        }
    }
}

/// Signs the due certificates of the cluster's own CA. Returns the commands that store them, or their
/// failures.
async fn issue_own_certificates(
    core: &Core,
    state: &State,
    wanted: &WantedCertificates,
    now: Timestamp,
) -> Vec<Command> {
    let due = wanted
        .keys()
        .filter(|(issuer, name)| *issuer == Issuer::Cluster && is_due(state, *issuer, name, now));
    let names: Vec<&str> = due.map(|(_, name)| name.as_str()).take(MAX_BATCH).collect();
    // Opening the CA would create it, even if no route needs it.
    if names.is_empty() {
        return Vec::new();
    }
    let authority = SiteAuthority::open(core).await;
    let mut commands = Vec::new();
    for name in names {
        let issued = match &authority {
            Ok(authority) => authority.issue(core, name).map_err(|error| format!("{error:#}")),
            Err(error) => Err(format!("{error:#}")),
        };
        let record = issued.unwrap_or_else(|problem| {
            record_failure(state, Issuer::Cluster, name, &problem, /* pause */ None, now)
        });
        commands.push(store(record));
    }
    commands
}

/// Returns the command that stores a certificate.
pub(super) fn store(certificate: SiteCertificate) -> Command {
    Command::StoreProxyRecord { record: ProxyRecord::Certificate(Arc::new(certificate)) }
}

impl AcmeJobs {
    /// Returns whether a job has ended.
    fn collect_results(&mut self) -> bool {
        let before = self.running.len();
        self.running.retain(|_, job| !job.is_finished());
        while let Some(result) = self.jobs.try_join_next() {
            if let Ok(Some(NextQuestion { fingerprint, delay })) = result {
                self.next_questions.insert(fingerprint, Instant::now() + delay);
            }
        }
        self.running.len() < before
    }

    /// Starts a job for each wanted ACME certificate that is due, or about whose renewal the CA has to be
    /// asked.
    fn start(
        &mut self,
        core: &Arc<Core>,
        client: &Arc<AcmeClient>,
        state: &State,
        routing: &Routing,
        wanted: &WantedCertificates,
    ) {
        let current: BTreeSet<&String> = state
            .site_certificates()
            .filter_map(|stored| Some(&stored.issued.as_ref()?.fingerprint))
            .collect();
        self.next_questions.retain(|fingerprint, _| current.contains(fingerprint));
        let entrances = list_entrances(state, routing);
        for (_, name) in wanted.keys().filter(|(issuer, _)| *issuer == Issuer::Acme) {
            if self.running.len() >= MAX_REQUESTS || self.running.contains_key(name) {
                continue;
            }
            let Ok(challenge) = choose_challenge(state, &entrances, name) else { continue };
            let job = if is_due(state, Issuer::Acme, name, core.proposer.real_time()) {
                let core = core.clone();
                let client = client.clone();
                let name = name.clone();
                self.jobs.spawn(async move {
                    let result = Box::pin(client.request_certificate(&name, challenge)).await;
                    store_result(&core, &name, result).await;
                    None
                })
            } else if let Some(stored) = state.site_certificate(Issuer::Acme, name)
                && self.is_question_due(stored)
            {
                self.jobs.spawn(follow_advice(core.clone(), client.clone(), stored.clone()))
            } else {
                continue;
            };
            self.running.insert(name.clone(), job);
        }
    }

    /// Returns whether it is time to ask the CA about the renewal of a certificate.
    fn is_question_due(&self, stored: &SiteCertificate) -> bool {
        // After a failure, the due time is the time of the next retry, and advice must not replace it.
        if stored.failures > 0 {
            return false;
        }
        let Some(issued) = &stored.issued else { return false };
        self.next_questions.get(&issued.fingerprint).is_none_or(|time| *time <= Instant::now())
    }
}

async fn store_result(core: &Core, name: &str, result: Result<SiteCertificate, Failure>) {
    let _changing = core.extension::<RecordLock>().0.lock().await;
    let record = match result {
        Ok(issued) => {
            tracing::info!(name, "got a certificate");
            issued
        }
        Err(Failure { problem, pause }) => {
            tracing::warn!(name, problem, "cannot get a certificate; retrying later");
            record_failure(
                &core.published.state(),
                Issuer::Acme,
                name,
                &problem,
                pause,
                core.proposer.real_time(),
            )
        }
    };
    // This fails only if the leadership is lost. The next leader then repeats the request.
    let _ = core.proposer.propose_all(vec![store(record)]).await;
}

/// Moves the renewal of a certificate into the window that its authority suggests.
async fn follow_advice(
    core: Arc<Core>,
    client: Arc<AcmeClient>,
    stored: Arc<SiteCertificate>,
) -> Option<NextQuestion> {
    let issued = stored.issued.as_ref()?;
    let RenewalAdvice { due, ask_again_after } = client.ask_about_renewal(issued).await;
    let _changing = core.extension::<RecordLock>().0.lock().await;
    // An admin may have asked for a renewal meanwhile. Do not overwrite such a change.
    let is_unchanged = core.published.state().site_certificate(Issuer::Acme, &stored.name) == Some(&stored);
    if is_unchanged
        && let Some(due) = due
        && due != stored.due
    {
        core.proposer.propose_all(vec![store(SiteCertificate { due, ..(*stored).clone() })]).await.ok()?;
    }
    Some(NextQuestion { fingerprint: issued.fingerprint.clone(), delay: ask_again_after })
}
