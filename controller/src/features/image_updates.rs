//! Automatic image updates: the leader's loop checks registries for new images, and updates the services that
//! have an update policy.
//!
//! For each service whose check is due, a `Job` asks the registry, records the result, and, if an update is
//! due, backs up the volumes that need it, and plans and proposes it. [`wharf_leader::image_updates`] makes
//! the decisions. All results are replicated, so the next leader continues where this one has stopped.
//!
//! * `check`: asks a registry for new images
//! * `outdated`: lists new images for people, also without a policy; `answers`: keeps its requests few
//! * `settings`: which labels of other tools, such as Watchtower, enable updates

mod answers;
mod check;
pub(crate) mod outdated;
pub(crate) mod settings;

use std::{collections::BTreeMap, net::Ipv4Addr, sync::Arc, time::Duration};

use anyhow::anyhow;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::{AbortHandle, JoinSet},
};

use crate::{
    access::{Requester, audit},
    core::{Core, propose::WriteError},
    features::{
        plans::{Change, ImageReader, NodeImages, list_major_upgrades, plan_change},
        registry_lookup::choose_nodes,
        volume_jobs,
    },
    leader::{Feature, Loops, dispatcher::Sessions, spawn_outward},
};
use check::{AnswerCache, Check};
use wharf_leader::{
    data_effects::{DeclaredVolumes, apply_command, list_data_effects, list_images_to_read},
    image_updates::{
        create_update, find_data_obstacle, find_due_image, is_check_due, list_volumes_to_back_up,
    },
};
use wharf_model::{ImageCheckResult, Service};
use wharf_proto::remarks::list_remarks;
use wharf_replicated::{
    access::Rights,
    command::Command,
    state::{Rejection, State},
    update_policy::find_policy,
};
use wharf_units::text::clean_output_line;

const INTERVAL: Duration = Duration::from_secs(1);
/// Largest number of checks at the same time.
const MAX_CHECKS: usize = 8;
/// Delay after a result could not be stored. Without it, the registry would be asked again each second.
const FAILURE_DELAY: Duration = Duration::from_secs(30);
/// Longest wait for the `VOLUME` instructions of an image.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// Longest reason in the state, in characters. It can come from a registry.
const MAX_REASON_LENGTH: usize = 500;
/// Name of the caller in the audit log.
const AUDIT_NAME: &str = "image updates";

pub(super) struct Hooks;

impl Feature for Hooks {
    fn spawn_loops(&self, loops: &mut Loops, core: &Arc<Core>, sessions: &Arc<Sessions>) {
        spawn_outward(loops, core, run(core.clone(), sessions.clone()));
    }
}

async fn run(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    let permits = Arc::new(Semaphore::new(MAX_CHECKS));
    let mut jobs = JoinSet::new();
    let cache = Arc::new(AnswerCache::default());
    // Each stack has one check or update at a time, so that a failure has one cause.
    let mut running: BTreeMap<Arc<str>, AbortHandle> = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        while jobs.try_join_next().is_some() {}
        running.retain(|_, job| !job.is_finished());
        let state = core.published.state();
        let now = core.proposer.now();
        let mut due: Vec<_> = state.services().filter(|service| is_check_due(&state, service, now)).collect();
        // The services that have waited longest get the free permits.
        due.sort_by_key(|service| service.image_history.checked);
        for service in due {
            if running.contains_key(&service.name.stack) {
                continue;
            }
            let Ok(permit) = permits.clone().try_acquire_owned() else { break };
            if are_agents_ready(&state, &sessions) {
                let job = Job {
                    core: core.clone(),
                    sessions: sessions.clone(),
                    cache: cache.clone(),
                    service: service.clone(),
                };
                running.insert(service.name.stack.clone(), jobs.spawn(job.run(permit)));
            }
        }
    }
}

/// Returns whether a check can start. Agents of trusted nodes send the requests to the registry, and need a
/// moment to connect to a new leader. If no trusted node is ready, there is none to wait for, so any
/// connected agent suffices.
fn are_agents_ready(state: &State, sessions: &Sessions) -> bool {
    let trusted_nodes = choose_nodes(state, /* service */ None);
    if trusted_nodes.is_empty() {
        state.nodes().any(|node| sessions.is_responding(node.id))
    } else {
        trusted_nodes.iter().any(|node| sessions.is_responding(*node))
    }
}

/// Check of one version of a service, and its update if one is due.
struct Job {
    core: Arc<Core>,
    sessions: Arc<Sessions>,
    cache: Arc<AnswerCache>,
    service: Arc<Service>,
}

impl Job {
    async fn run(self, permit: OwnedSemaphorePermit) {
        let Some(policy) = find_policy(&self.core.published.state(), &self.service.spec) else { return };
        let Job { core, sessions, cache, service } = &self;
        let found = Check { core, sessions, cache, service }.find_new_images(&policy).await;
        // The permit limits only the requests to registries, and not the backups and the update.
        drop(permit);
        let check_result = match found {
            Ok(findings) => ImageCheckResult::Examined(Box::new(findings)),
            Err(error) => ImageCheckResult::Unanswered(shorten(&error)),
        };
        let result = match self.record(check_result).await {
            Ok(()) => self.update().await,
            failure => failure,
        };
        match result {
            // A conflict means that the service was changed meanwhile. A later round checks its new version.
            Ok(()) | Err(WriteError::Rejected(Rejection::Conflict(_))) => {}
            Err(error) => {
                tracing::warn!(service = %self.service.name, %error, "cannot store a step of an image update");
                tokio::time::sleep(FAILURE_DELAY).await;
            }
        }
    }

    /// Stores the result of the check in the service's history.
    async fn record(&self, news: ImageCheckResult) -> Result<(), WriteError> {
        let command =
            Command::RecordImageNews { service: self.service.id, version: self.service.version, news };
        self.core.proposer.propose_with_retry(command).await.map(drop)
    }

    /// Updates the service if a new image is due. Backs up the volumes that need it first, and postpones the
    /// update if that fails.
    async fn update(&self) -> Result<(), WriteError> {
        let core = &self.core;
        let (image, volumes) = {
            let state = core.published.state();
            let service =
                state.service(self.service.id).filter(|service| service.version == self.service.version);
            let Some(service) = service else { return Ok(()) };
            let Some(image) = find_due_image(&state, service, core.proposer.now()) else { return Ok(()) };
            (image, list_volumes_to_back_up(&state, service))
        };
        // This comes before the backup, which a stopped update would repeat at each interval.
        if let Some(obstacle) = self.check_data(&image).await {
            return self.record(obstacle).await;
        }
        if let Err(error) = volume_jobs::back_up_before_update(core, &self.sessions, &volumes).await {
            return self.record(ImageCheckResult::Postponed(shorten(&error))).await;
        }
        // The first write may have come during the backup.
        if !volumes.is_empty()
            && let Some(obstacle) = self.check_data(&image).await
        {
            return self.record(obstacle).await;
        }
        // The backup may have taken long. An admin may have revoked a permit or turned off updates by labels
        // meanwhile, so the policy and the permissions are checked with the current state.
        let state = core.published.state();
        let is_wanted = find_policy(&state, &self.service.spec).is_some_and(|policy| !policy.report_only);
        if !is_wanted {
            return Ok(());
        }
        // This fails if the user who deployed the service could not make this change now.
        let Ok(command) = create_update(&state, &self.service, &image) else { return Ok(()) };
        let change = Change::derive(&state, &self.service.name.stack, command.clone())?;
        let remarks = match self.plan(&state, change).await {
            Ok(remarks) => remarks,
            Err(error) => return self.record(ImageCheckResult::Postponed(shorten(&error))).await,
        };
        // Nobody reads the plan before the update, so the audit log keeps what it has to say.
        let mut entry = command.describe(&state);
        if !remarks.is_empty() {
            let separator = if entry.detail.is_empty() { "" } else { "; " };
            entry.detail = format!("{}{separator}{remarks}", entry.detail);
        }
        let entry = audit::attribute(entry, AUDIT_NAME, Ipv4Addr::UNSPECIFIED.into());
        core.proposer.propose_audited(/* request */ None, command, Some(Box::new(entry))).await.map(drop)
    }

    /// Returns why the update to `image` must wait for a person, if it is a risk for data.
    async fn check_data(&self, image: &str) -> Option<ImageCheckResult> {
        let state = self.core.published.state();
        let stack = &self.service.name.stack;
        // The later steps report why an update is refused.
        let after = apply_command(&state, &create_update(&state, &self.service, image).ok()?).ok()?;
        let rights = Rights::ADMIN;
        let reader = NodeImages::for_leader(&self.core, &rights);
        let mut declared = DeclaredVolumes::new();
        for image in list_images_to_read(&state, &after, stack) {
            if let Ok(Some(paths)) = tokio::time::timeout(READ_TIMEOUT, reader.read_volumes(&image)).await {
                declared.insert(image, paths);
            }
        }
        let effects = list_data_effects(&state, &after, stack, &declared);
        let effects = [list_major_upgrades(&reader, &effects).await, effects].concat();
        find_data_obstacle(&state, &effects, stack, &declared)
    }

    /// Makes the plan of an update, and returns its remarks as one line, the most harmful first.
    async fn plan(&self, state: &State, change: Change) -> anyhow::Result<String> {
        let core = &self.core;
        // The rights of the services' authors have been checked before.
        let rights = Rights::ADMIN;
        let requester =
            Requester { rights: &rights, account: None, vault: &core.vault, now: core.proposer.now() };
        let images = NodeImages::for_leader(core, &rights);
        let planned = plan_change(&requester, &images, state, change, /* show_values */ false).await;
        let plan = planned.map_err(|status| anyhow!("its plan has failed: {}", status.message()))?;
        let remarks =
            list_remarks(&plan).into_iter().map(|remark| format!("{}: {}", remark.heading, remark.text));
        Ok(Vec::from_iter(remarks).join("; ").chars().take(MAX_REASON_LENGTH).collect())
    }
}

fn shorten(error: &anyhow::Error) -> String {
    clean_output_line(&format!("{error:#}")).chars().take(MAX_REASON_LENGTH).collect()
}
