//! Reports *guests*: containers of Docker that use the data of an adopted project. Most are a backup or
//! another job, which gets old data or writes beside a task. They may have ended after a second, so the
//! record keeps their *visits*. The node does not stop them, because nothing says that they are unwanted.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use reqwest::Method;
use serde::Deserialize;
use tokio::time::timeout;
use wharf_adopt::api::{self, MountPoint};
use wharf_adopt::surroundings::find_shared_data;
use wharf_files::run_blocking;
use wharf_proto::v1::{AdoptionRecord, AdoptionVisit};

use super::Adoptions;
use super::containers::{is_successor, list_in_order};
use super::docker::{self, Docker, Inspection, send};
use super::watch::{CHECK_INTERVAL, CONNECT_INTERVAL};
use super::way_back::is_with_wharf;
use crate::error::format_error;

const EVENT_FILTER: &str =
    r#"{"type":["container","volume"],"event":["create","start","die","destroy","mount"]}"#;
/// Number of visits in a record. Each run of a job may have another name.
const MAX_VISITS: usize = 3;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Event {
    #[serde(rename = "Type")]
    kind: String,
    action: String,
    actor: Actor,
}

#[derive(Deserialize)]
struct Actor {
    /// Id of a container, or name of a volume.
    #[serde(rename = "ID")]
    id: String,
    #[serde(default, rename = "Attributes")]
    attributes: ActorDetails,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ActorDetails {
    /// Id of the container that mounts a volume.
    container: String,
}

/// Containers that were created, but have not started, by id. A short one is gone soon after its start.
type Created = BTreeMap<String, Inspection>;

/// Returns the data of a record that a container with these mounts uses.
fn find_used_data(record: &AdoptionRecord, recorded: &[Inspection], mounts: &[MountPoint]) -> Option<String> {
    let copied = Vec::from_iter(record.volumes.iter().map(|volume| volume.source.as_str()));
    recorded.iter().find_map(|adopted| find_shared_data(adopted, &copied, mounts))
}

fn list_recorded(record: &AdoptionRecord) -> Result<Vec<Inspection>> {
    Ok(list_in_order(std::slice::from_ref(record))?.concat())
}

impl Adoptions {
    /// Watches Docker while the node has an adoption. Never returns.
    pub(super) async fn watch_guests(self: Arc<Self>) {
        loop {
            if let Err(error) = Box::pin(self.follow_guests()).await {
                tracing::debug!(error = format_error(&error), "cannot watch the users of adopted data");
            }
            self.guests.lock().clear();
            // A small project is delivered within that interval, so a new record ends the wait.
            let _ = timeout(CONNECT_INTERVAL, self.new_record.notified()).await;
        }
    }

    /// The watch begins with the first record, so that it misses nothing after the delivery.
    async fn has_records(&self) -> bool {
        !self.records.collect(|_| Some(())).await.is_empty()
    }

    async fn follow_guests(&self) -> Result<()> {
        if !self.has_records().await || !run_blocking(|| anyhow::Ok(docker::is_started())).await? {
            return Ok(());
        }
        let Some(docker) = Docker::find().await? else { return Ok(()) };
        let request = docker.request(Method::GET, "/events").query(&[("filters", EVENT_FILTER)]);
        let mut events = timeout(CHECK_INTERVAL, send(request)).await??;
        let (mut created, mut unread) = (Created::new(), Vec::new());
        self.update_guests(&docker).await?;
        while self.has_records().await {
            let mut has_changed = true;
            if let Ok(chunk) = timeout(CHECK_INTERVAL, events.chunk()).await {
                let Some(chunk) = chunk? else { break };
                unread.extend_from_slice(&chunk);
                has_changed = false;
                while let Some(end) = unread.iter().position(|byte| *byte == b'\n') {
                    let line = Vec::from_iter(unread.drain(..=end));
                    let event: Event = api::parse(&String::from_utf8_lossy(&line))?;
                    has_changed |= matches!(event.action.as_str(), "start" | "die");
                    self.note_event(&docker, event, &mut created).await?;
                }
            }
            if has_changed {
                self.update_guests(&docker).await?;
            }
        }
        Ok(())
    }

    async fn note_event(&self, docker: &Docker, event: Event, created: &mut Created) -> Result<()> {
        let Actor { id, attributes } = event.actor;
        match (event.kind.as_str(), event.action.as_str()) {
            ("container", "create") => {
                created.extend(docker.inspect_container(&id).await?.map(|container| (id, container)));
            }
            ("container", "destroy") => drop(created.remove(&id)),
            ("container", "start") => {
                let container = match created.remove(&id) {
                    Some(container) => Some(container),
                    None => docker.inspect_container(&id).await?,
                };
                let Some(container) = container else { return Ok(()) };
                for record in self.list_watched().await {
                    if let Some(data) = find_used_data(&record, &list_recorded(&record)?, &container.mounts) {
                        self.record_visit(&record.name, container.name(), data).await;
                    }
                }
            }
            // This names the volume also for a container that was too quick to inspect.
            ("volume", "mount") => {
                let has_volume = |record: &AdoptionRecord| record.volumes.iter().any(|it| it.source == id);
                let Some(record) = self.list_watched().await.into_iter().find(has_volume) else {
                    return Ok(());
                };
                let user = attributes.container;
                // The adoption's own copy mounts it for an old container, and so does a refused start.
                if record.containers.iter().any(|container| container.id == user) {
                    return Ok(());
                }
                let container = match created.get(&user) {
                    Some(container) => Some(container.clone()),
                    None => docker.inspect_container(&user).await?,
                };
                let name = container.map_or_else(|| format!("{user:.12}"), |it| it.name().to_owned());
                self.record_visit(&record.name, &name, format!("the volume {id}")).await;
            }
            _ => {}
        }
        Ok(())
    }

    async fn record_visit(&self, project: &str, container: &str, data: String) {
        let visit =
            AdoptionVisit { container: container.to_owned(), data, time: jiff::Timestamp::now().as_second() };
        let add = |record: &mut AdoptionRecord| {
            record.visits.retain(|other| other.container != visit.container);
            record.visits.insert(0, visit);
            record.visits.truncate(MAX_VISITS);
        };
        // A full disk must not end the watch, which also reports the guests that run.
        if let Err(error) = self.records.update(project, add).await {
            tracing::warn!(container, error = format_error(&error), "cannot record a user of adopted data");
        }
    }

    /// Finds the guests that run now. `watch` deals with the adopted containers themselves.
    async fn update_guests(&self, docker: &Docker) -> Result<()> {
        let mut running = docker.list_containers().await?;
        running.retain(api::ListedContainer::is_running);
        let mut guests = Vec::new();
        for record in self.list_watched().await {
            let recorded = list_recorded(&record)?;
            for container in running.iter().filter(|it| !recorded.iter().any(|known| is_successor(it, known)))
            {
                let Some(data) = find_used_data(&record, &recorded, &container.mounts) else { continue };
                let guest = format!("{} uses {data} of {}", container.name(), record.name);
                // There was no event if it has started before the delivery, or while the agent was down.
                let is_new = !self.guests.lock().contains(&guest);
                if is_new {
                    self.record_visit(&record.name, container.name(), data).await;
                }
                guests.push(guest);
            }
        }
        *self.guests.lock() = guests;
        Ok(())
    }

    /// Returns the text of the problem about the guests that run.
    pub(super) fn describe_guests(&self) -> Option<String> {
        let guests = self.guests.lock();
        (!guests.is_empty()).then(|| {
            format!(
                "{}. Docker's volumes have only the data from before the adoption, and a directory now has two \
                 writers. Stop the container. If you need it, add it to the Compose file of that stack",
                guests.join(", ")
            )
        })
    }
}

/// Returns the text of the notice about the visits of a record.
pub(super) fn describe_visits(record: &AdoptionRecord) -> Option<String> {
    let visits = Vec::from_iter(record.visits.iter().map(|visit| {
        let time = jiff::Timestamp::from_second(visit.time).unwrap_or_default().strftime("%F %R UTC");
        format!("{} has mounted {} at {time}", visit.container, visit.data)
    }));
    let name = &record.name;
    (is_with_wharf(record) && !visits.is_empty()).then(|| {
        format!(
            "containers have used the data of {name} since its adoption: {}. A job gets only old data from \
             Docker's volumes, and is a second writer in a directory. Move it to Wharf, and then end this notice \
             with: wharf adopt {name}",
            visits.join(", ")
        )
    })
}
