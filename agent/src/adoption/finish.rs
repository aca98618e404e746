//! Ends adoptions: removes the containers and services that they have stopped, and the volumes that they have
//! copied. An interrupted step leaves Docker as a prune does, so the way back works until the record is gone.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use wharf_adopt::api::{Info, ListedContainer, Service, Volume};
use wharf_files::run_blocking;
use wharf_proto::v1::adoption_reply::Reply;
use wharf_proto::v1::{AdoptedVolume, AdoptionFinish, AdoptionPhase, AdoptionRecord, DockerRemnant};

use super::containers::{HOLDER_LABEL, is_successor, is_task, list_in_order};
use super::copies::{examine, identify, locate_data};
use super::docker::{Docker, Inspection, is_started};
use super::replies::Replies;
use super::swarm::SERVICE_LABEL;
use super::{Adoptions, barriers, own_files};
use crate::error::format_error;

/// Object of Docker, with the path of the request that removes it.
struct Remnant {
    path: String,
    description: DockerRemnant,
}

impl Remnant {
    fn new(kind: &str, id: &str, name: &str) -> Self {
        let description =
            DockerRemnant { kind: kind.to_owned(), name: name.to_owned(), ..DockerRemnant::default() };
        Remnant { path: format!("/{kind}s/{id}"), description }
    }
}

impl Adoptions {
    pub(super) async fn finish(&self, request: &AdoptionFinish, replies: &Replies) -> Result<()> {
        let records = self.records.select(&request.names).await;
        if records.is_empty() {
            return Ok(());
        }
        for record in &records {
            let name = &record.name;
            ensure!(
                matches!(record.phase(), AdoptionPhase::Delivered | AdoptionPhase::Adopted),
                "{name} is still on its way from or to Docker; first run: wharf adopt {name}"
            );
            // The problem about them would end with the record.
            ensure!(record.revived.is_empty(), "Docker has run {name} again; first see: wharf status");
        }
        // An admin may have stopped or removed Docker since the adoption.
        let docker =
            if run_blocking(|| anyhow::Ok(is_started())).await? { Docker::find().await? } else { None };
        let _placeholders = self.placeholders.lock().await;
        if let Some(docker) = docker {
            for Remnant { path, description } in list_remnants(&docker, &records, request).await? {
                if !request.is_dry_run && description.kept_because.is_empty() {
                    let deleted = docker.delete(&path).await;
                    deleted.with_context(|| {
                        format!("cannot remove {} {}", description.kind, description.name)
                    })?;
                }
                replies.send(Reply::Remnant(description)).await;
            }
            if !request.is_dry_run {
                barriers::remove_empty_image(&docker).await;
            }
        } else {
            let text = "warning: Docker does not run, so its containers and volumes stay";
            replies.send(Reply::Progress(text.to_owned())).await;
        }
        if !request.is_dry_run {
            for record in &records {
                self.records.remove(&record.name).await?;
            }
        }
        Ok(())
    }
}

/// Returns what Docker still has of the records, in the order of its removal.
async fn list_remnants(
    docker: &Docker,
    records: &[AdoptionRecord],
    request: &AdoptionFinish,
) -> Result<Vec<Remnant>> {
    let recorded = list_in_order(records)?.concat();
    let mut remnants = Vec::new();
    let mut others = Vec::new();
    for listed in docker.list_containers().await? {
        if !recorded.iter().any(|known| is_left_by(&listed, known)) {
            others.push(listed);
            continue;
        }
        let mut remnant = Remnant::new("container", &listed.id, listed.name());
        // Its service has no task here, or the stored record is from before containers' own files were moved.
        let may_have_data = recorded.iter().any(|known| known.id == listed.id && !is_task(known))
            && !records.iter().any(|record| record.moved_containers.contains(&listed.id));
        if may_have_data {
            remnant.description.kept_because =
                match Box::pin(own_files::describe_data(docker, &listed.id)).await {
                    Ok(data) if data.is_empty() => data,
                    Ok(data) => format!("Wharf lacks its own files: {data}"),
                    Err(error) => format!("its own files cannot be read: {}", format_error(&error)),
                };
        }
        // It cannot stay, because Swarm removes it with its service.
        if listed.labels.contains_key(SERVICE_LABEL) && !listed.labels.contains_key(HOLDER_LABEL) {
            let data = Box::pin(own_files::describe_data(docker, &listed.id)).await;
            remnant.description.own_files =
                data.unwrap_or_else(|error| format!("they cannot be read: {}", format_error(&error)));
        }
        if !remnant.description.kept_because.is_empty() {
            others.push(listed);
        }
        remnants.push(remnant);
    }
    // The machine may have left its swarm.
    let is_manager = docker.get::<Info>("/info").await?.swarm.control_available;
    for record in records {
        let services = if is_manager { record.services.as_slice() } else { &[] };
        for service in services {
            // A service that was deployed again has another id, and stays.
            if let Some(found) = docker.inspect::<Service>(&format!("/services/{}", service.id)).await? {
                remnants.push(Remnant::new("service", &service.id, &found.spec.name));
            }
        }
        for copied in &record.volumes {
            let Some(found) = docker.inspect::<Volume>(&format!("/volumes/{}", copied.source)).await? else {
                continue;
            };
            let (volume, users, asked) = (copied.clone(), others.clone(), request.clone());
            let reason = run_blocking(move || find_reason_to_keep(&volume, &found, &users, &asked)).await?;
            let mut remnant = Remnant::new("volume", &copied.source, &copied.source);
            remnant.description.kept_because = reason.unwrap_or_default();
            remnants.push(remnant);
        }
    }
    Ok(remnants)
}

/// Returns whether a container is a recorded one, holds its name or its volumes, or is another task of its
/// service in Swarm.
fn is_left_by(listed: &ListedContainer, recorded: &Inspection) -> bool {
    listed.id == recorded.id
        || listed.labels.get(HOLDER_LABEL).is_some_and(|name| name == recorded.name())
        || (is_task(recorded) && is_successor(listed, recorded))
}

/// Returns why Docker's volume may have data that is nowhere else, or that something needs there. `others`
/// are the containers that stay. Blocks.
fn find_reason_to_keep(
    copied: &AdoptedVolume,
    found: &Volume,
    others: &[ListedContainer],
    request: &AdoptionFinish,
) -> Result<Option<String>> {
    if !request.volumes.contains(&copied.source) {
        return Ok(Some(format!("Wharf no longer has its copy {}", copied.target)));
    }
    let changed = || Ok(Some("it has changed since the adoption, and Wharf lacks these changes".to_owned()));
    if !found.is_directory() {
        return changed();
    }
    let directory = locate_data(found)?;
    // Docker deletes the parent of the data.
    let is_inside = |path: &str| resolve(path).starts_with(wharf_files::parent(&directory));
    if let Some(path) = request.used_paths.iter().find(|path| is_inside(path)) {
        return Ok(Some(format!("Wharf uses {path} in place")));
    }
    let is_user = |other: &&ListedContainer| {
        other.mounts.iter().any(|mount| mount.name == copied.source || is_inside(&mount.source))
    };
    if let Some(user) = others.iter().find(is_user) {
        return Ok(Some(format!("container {} uses it", user.name())));
    }
    if identify(&directory)? != copied.source_identity
        || examine(&directory)?.fingerprint != copied.source_fingerprint
    {
        return changed();
    }
    Ok(None)
}

/// Follows the links in a path, if it exists. Blocks.
fn resolve(path: &str) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| Path::new(path).to_owned())
}
