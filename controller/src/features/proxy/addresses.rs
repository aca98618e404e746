//! Loop of the leader that points the DNS records (A and AAAA) of routes at the nodes whose proxies serve
//! them.
//!
//! A *check* of a host name reads its records from the DNS provider, corrects them, and stores the result in
//! the replicated state. A name is checked at once when its route or its wanted addresses change. Otherwise,
//! checks are repeated one at a time, to stay within the provider's rate limit: with backoff after a failure,
//! and every `RECHECK_INTERVAL` after a success.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use futures::future::join_all;
use tokio::time::Instant;

use super::{
    RecordLock,
    dns::{DnsClient, RateLimit},
};
use crate::{
    core::{Core, propose::WriteError},
    leader::dispatcher::Sessions,
};
use wharf_leader::routing::addresses::{
    FoundRecords, ManagedHost, NodeAddresses, ProxyReport, find_domain, find_mark, list_managed_hosts,
    plan_records,
};
use wharf_model::{AcmeSettings, HostRecords, ProxyRecord, RecordStatus, ids::Timestamp};
use wharf_replicated::{command::Command, state::State};

/// Interval at which the loop looks at routes and nodes.
const INTERVAL: Duration = Duration::from_millis(500);
/// Time after which a name is read again, because people can change the zone.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);
/// First and longest delay after a check that has not ended with the wanted records.
const MIN_RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(60);
/// Shortest time between two repeated checks, across all names. Most of Cloudflare's rate limit thus remains
/// for the names that have changed.
const REPEAT_SPACING: Duration = Duration::from_secs(2);
/// Largest number of names that are checked at the same time.
const MAX_CHECKS: usize = 16;
/// Largest length of a stored error in characters.
const MAX_ERROR_CHARS: usize = 500;

/// Addresses that a name should have, or the reason why there are none.
type Goal = Result<BTreeSet<IpAddr>, RecordStatus>;

/// Last check of a name.
struct Check {
    host: ManagedHost,
    goal: Goal,
    /// Current delay of the backoff; `None` if the check has succeeded.
    retry_delay: Option<Duration>,
    /// Time at which the check is repeated.
    due: Instant,
}

/// State of the loop. It is reset when the provider's settings change, so that failed checks are retried at
/// once.
#[derive(Default)]
struct Keeper {
    settings: AcmeSettings,
    client: Option<DnsClient>,
    checks: BTreeMap<String, Check>,
    /// Earliest time of the next repeated check; see `REPEAT_SPACING`.
    next_repeat: Option<Instant>,
    /// End of the pause that the provider has asked for.
    pause_end: Option<Instant>,
}

/// Runs while this controller leads.
pub(crate) async fn keep_addresses(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    let mut keeper = Keeper::default();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let state = core.published.state();
        forget_other_domains(&core, &state).await?;
        let settings = state.proxy_settings();
        if keeper.settings != settings.acme || settings.record_domains.is_empty() {
            keeper = Keeper { settings: settings.acme.clone(), ..Keeper::default() };
        }
        if settings.record_domains.is_empty() || keeper.pause_end.is_some_and(|end| Instant::now() < end) {
            continue;
        }
        let (hosts, nodes) = observe(&sessions, &state);
        let due = keeper.select_due(&state, &nodes, hosts);
        // A leader that is cut off has an old view of the nodes, and must not undo the work of its successor.
        if !due.is_empty() && core.read_latest().await.is_ok() && core.is_leading() {
            keeper.check_hosts(&core, &state, &nodes, due).await?;
        }
    }
}

/// Returns the host names whose records the cluster manages, and the addresses of the nodes with a working
/// proxy.
fn observe(sessions: &Sessions, state: &State) -> (Vec<ManagedHost>, NodeAddresses) {
    let (routing, statuses) = sessions.with_dispatcher(|dispatcher, latest, _| {
        let statuses: BTreeMap<_, _> = state
            .nodes()
            .filter_map(|node| Some((node.id, dispatcher.find_proxy_status(node.id)?)))
            .collect();
        (dispatcher.find_routing(latest), statuses)
    });
    let find_report = |node| {
        let status = statuses.get(&node)?;
        Some(ProxyReport { ports: status.ports.clone(), has_problem: !status.problem.is_empty() })
    };
    let mut hosts = list_managed_hosts(state, &routing);
    hosts.retain(|host| !host.exceeds_limit);
    (hosts, NodeAddresses::observe(state, &routing, find_report))
}

/// Forgets the names that the settings no longer cover. Their records stay in the zone.
async fn forget_other_domains(core: &Core, state: &State) -> Result<(), WriteError> {
    let domains = &state.proxy_settings().record_domains;
    let commands: Vec<Command> = (state.all_host_records())
        .filter(|(host, _)| find_domain(domains, host).is_none())
        .map(|(host, _)| create_store_command(host, /* records */ None))
        .collect();
    if !commands.is_empty() {
        core.proposer.propose_all(commands).await?;
    }
    Ok(())
}

/// Returns the command that stores the records of a name in the state. With `None`, the state forgets the
/// name.
fn create_store_command(host: &str, records: Option<HostRecords>) -> Command {
    Command::StoreProxyRecord {
        record: ProxyRecord::Addresses { host: host.into(), records: records.map(Arc::new) },
    }
}

fn list_stored_addresses(state: &State, host: &ManagedHost) -> BTreeSet<IpAddr> {
    state.host_records(&host.name).map(|stored| stored.addresses.clone()).unwrap_or_default()
}

impl Keeper {
    /// Returns the names whose route or wanted addresses have changed. If there are none, returns at most one
    /// name: the one whose repeated check is most overdue.
    fn select_due(
        &mut self,
        state: &State,
        nodes: &NodeAddresses,
        hosts: Vec<ManagedHost>,
    ) -> Vec<ManagedHost> {
        let names: BTreeSet<&String> = hosts.iter().map(|host| &host.name).collect();
        self.checks.retain(|name, _| names.contains(name));
        let has_changed = |host: &ManagedHost| {
            let goal = nodes.choose(&list_stored_addresses(state, host));
            self.checks.get(&host.name).is_none_or(|check| check.host != *host || check.goal != goal)
        };
        let changed: Vec<ManagedHost> = hosts.into_iter().filter(has_changed).take(MAX_CHECKS).collect();
        let now = Instant::now();
        if !changed.is_empty() || self.next_repeat.is_some_and(|time| now < time) {
            return changed;
        }
        self.next_repeat = Some(now + REPEAT_SPACING);
        let overdue = self.checks.values().filter(|check| check.due <= now).min_by_key(|check| check.due);
        Vec::from_iter(overdue.map(|check| check.host.clone()))
    }

    /// Checks the names concurrently, schedules their next checks, and stores the results that have changed.
    async fn check_hosts(
        &mut self,
        core: &Core,
        state: &State,
        nodes: &NodeAddresses,
        hosts: Vec<ManagedHost>,
    ) -> Result<(), WriteError> {
        let now = core.proposer.now();
        let results = match self.open_client(core).await {
            Ok(client) => {
                let checks =
                    Vec::from_iter(hosts.iter().map(|host| check_host(client, state, nodes, host, now)));
                join_all(checks).await
            }
            Err(error) => hosts.iter().map(|_| Err(anyhow!("{error:#}"))).collect(),
        };
        let mut commands = Vec::new();
        let mut taken_over = BTreeSet::new();
        for (host, result) in hosts.into_iter().zip(results) {
            let addresses = list_stored_addresses(state, &host);
            let goal = nodes.choose(&addresses);
            let records = match result {
                Ok(records) => records,
                Err(error) => {
                    if let Some(RateLimit(pause)) = error.downcast_ref::<RateLimit>() {
                        self.pause_end = Some(Instant::now() + *pause);
                    }
                    let reason = format!("{error:#}").chars().take(MAX_ERROR_CHARS).collect();
                    Some(HostRecords {
                        addresses,
                        status: RecordStatus::Failed(reason),
                        owner: host.owner.clone(),
                    })
                }
            };
            // A name is settled if the leader has nothing left to do for it.
            let is_settled = records.as_ref().is_none_or(|records| records.status.is_settled());
            if host.takes_over && is_settled {
                taken_over.insert(host.name.clone());
            }
            if records.as_ref() != state.host_records(&host.name) {
                commands.push(create_store_command(&host.name, records));
            }
            self.schedule_next_check(host, goal, is_settled);
        }
        // The settings are read and written back below, so no other change of them may come in between.
        let _changing = core.extension::<RecordLock>().0.lock().await;
        // An admin can permit replacing the records of another owner (`takeovers`). Remove each permission
        // once it was used. Otherwise, two clusters would take the name from each other for ever.
        if !taken_over.is_empty() {
            let mut settings = core.published.state().proxy_settings().clone();
            settings.takeovers = &settings.takeovers - &taken_over;
            commands.push(Command::StoreProxyRecord { record: ProxyRecord::Settings(Arc::new(settings)) });
        }
        if !commands.is_empty() {
            core.proposer.propose_all(commands).await?;
        }
        Ok(())
    }

    /// Records a finished check. It is repeated after `RECHECK_INTERVAL` if the name is settled, and
    /// otherwise with backoff.
    fn schedule_next_check(&mut self, host: ManagedHost, goal: Goal, is_settled: bool) {
        let retry_delay = match self.checks.get(&host.name).and_then(|check| check.retry_delay) {
            _ if is_settled => None,
            Some(last_delay) => Some((last_delay * 2).min(MAX_RETRY_DELAY)),
            None => Some(MIN_RETRY_DELAY),
        };
        let due = Instant::now() + retry_delay.unwrap_or(RECHECK_INTERVAL);
        self.checks.insert(host.name.clone(), Check { host, goal, retry_delay, due });
    }

    async fn open_client(&mut self, core: &Core) -> Result<&DnsClient> {
        let client = match self.client.take() {
            Some(client) => client,
            None => {
                let provider = self.settings.dns.as_ref().context("the cluster has no DNS provider")?;
                DnsClient::open(core, provider, &self.settings).await?
            }
        };
        Ok(self.client.insert(client))
    }
}

/// Brings the records of a name up to date at the provider, and returns them. `None` means that the state can
/// forget the name.
async fn check_host(
    client: &DnsClient,
    state: &State,
    nodes: &NodeAddresses,
    host: &ManagedHost,
    now: Timestamp,
) -> Result<Option<HostRecords>> {
    // A name has no stack if its route is gone. If the cluster has no records for it either, there is nothing
    // to remove. Do not ask the provider then, which may not even have the zone.
    if host.stack.is_none() && list_stored_addresses(state, host).is_empty() {
        return Ok(None);
    }
    let decide = |found: &FoundRecords| plan_records(state, nodes, host, found, now);
    // New records are marked with the cluster's id, which shows who owns them.
    let plan = client.change_addresses(host, find_mark(state), decide).await?;
    if !plan.add.is_empty() || !plan.remove.is_empty() {
        tracing::info!(host = host.name, added = ?plan.add, removed = ?plan.remove, "changed DNS records");
    }
    Ok(plan.result)
}
