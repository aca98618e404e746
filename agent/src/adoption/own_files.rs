//! Moves the files that containers have written outside of their mounts to Wharf's tasks, and back. A task
//! then starts with what its container would have had after `docker restart`.
//!
//! Tasks of Swarm have no such files, because Swarm creates a new container for each start.

use std::fs::{self, File};

use anyhow::{Context, Result, ensure};
use futures::future::join_all;
use wharf_adopt::layers;
use wharf_files::{if_exists, run_blocking, sync_parent};
use wharf_image::rootfs::file_copy::IdMaps;
use wharf_image::{load_changed_files, remove_tree};
use wharf_proto::v1::adoption_reply::Reply;
use wharf_proto::v1::{AdoptionRecord, OwnFiles};

use super::Adoptions;
use super::containers::{is_task, list_in_order};
use super::docker::{Docker, Inspection, check_name, if_found};
use super::replies::Replies;
use super::roots::{Roots, convert_changes, list_changes};
use super::survey::find_own_directories;
use crate::volumes::room::make_room_in;
use crate::worker::AdoptedSlot;

/// File among the arriving ones that lists their directories with data.
const DESCRIPTION: &str = "description";

/// Returns the recorded containers that tasks replace, each with its slot.
pub(super) fn list_slots(records: &[AdoptionRecord]) -> Result<Vec<(Inspection, AdoptedSlot)>> {
    let mut slots = Vec::new();
    for record in records.iter().filter(|record| !record.stack.is_empty()) {
        let mut recorded = list_in_order(std::slice::from_ref(record))?.concat();
        recorded.retain(|container| !is_task(container));
        let places = wharf_adopt::assign_slots(recorded.iter().map(|container| &container.model).collect());
        for container in recorded {
            let Some((service, number)) = places.get(&container.id) else { continue };
            // Both become names of directories.
            check_name(&record.stack).and(check_name(service))?;
            let slot = AdoptedSlot { service: format!("{}/{service}", record.stack), number: *number };
            slots.push((container, slot));
        }
    }
    Ok(slots)
}

/// Fails if the files of a running container could not be read after its stop.
pub(super) async fn check_readable(docker: &Docker, records: &[AdoptionRecord]) -> Result<()> {
    let roots = Roots::find(docker).await?;
    for (container, _) in list_slots(records)? {
        if container.is_running() {
            roots.open(&container).await?;
        }
    }
    Ok(())
}

/// Names the directories in which a container has data of its own. Returns an empty text if there are none.
pub(super) async fn describe_data(docker: &Docker, id: &str) -> Result<String> {
    let Some(container) = docker.inspect_container(id).await? else { return Ok(String::new()) };
    let changed = convert_changes(&container, &list_changes(docker, id).await?);
    if changed.paths.is_empty() && changed.trees.is_empty() {
        return Ok(String::new());
    }
    let roots = Roots::find(docker).await?;
    let Some(root) = roots.open(&container).await? else { return Ok(String::new()) };
    run_blocking(move || anyhow::Ok(layers::describe(&changed.examine(&root.path())?.summarise()))).await
}

/// Lists the directories with data that one of Docker's containers still has outside of its mounts.
async fn describe_former_files(id: &str) -> Result<String> {
    let docker = Docker::connect().await?;
    let Some(container) = docker.inspect_container(id).await? else { return Ok(String::new()) };
    let (roots, changes) = (Roots::find(&docker).await?, list_changes(&docker, id).await?);
    Ok(layers::describe(&find_own_directories(&roots, &container, &changes).await))
}

impl Adoptions {
    /// Saves the files of the stopped containers for their slots.
    pub(super) async fn deliver_own_files(
        &self,
        docker: &Docker,
        records: &[AdoptionRecord],
        replies: &Replies,
    ) -> Result<()> {
        self.discard_own_files(records).await?;
        let (roots, slots) = (Roots::find(docker).await?, list_slots(records)?);
        let mut deliveries = Vec::new();
        for (recorded, slot) in &slots {
            deliveries.push(self.deliver_files(docker, &roots, recorded, slot, replies));
        }
        for ((recorded, _), result) in slots.iter().zip(join_all(deliveries).await) {
            result.with_context(|| format!("cannot copy the own files of {}", recorded.name()))?;
        }
        Ok(())
    }

    async fn deliver_files(
        &self,
        docker: &Docker,
        roots: &Roots<'_>,
        recorded: &Inspection,
        slot: &AdoptedSlot,
        replies: &Replies,
    ) -> Result<()> {
        let Some(container) = docker.inspect_container(&recorded.id).await? else {
            replies.note(format!("warning: something has removed {} with its own files", recorded.name()));
            return Ok(());
        };
        let changed = convert_changes(&container, &list_changes(docker, &container.id).await?);
        if changed.paths.is_empty() && changed.trees.is_empty() {
            return Ok(());
        }
        let Some(root) = roots.open(&container).await? else { return Ok(()) };
        let (worker, directory) = (self.worker.clone(), self.worker.locate_arriving_files(slot));
        let saving = run_blocking(move || -> Result<_> {
            let files = changed.examine(&root.path())?;
            let data = layers::describe(&files.summarise());
            if !files.is_empty() {
                // The task unpacks a second copy.
                make_room_in(worker.volumes_dir(), &directory, files.count_bytes().saturating_mul(2))?;
                files.save(&root.path(), &IdMaps::default(), &directory)?;
                fs::write(directory.join(DESCRIPTION), &data)?;
            }
            Ok(data)
        });
        let data = saving.await?;
        if !data.is_empty() {
            replies.note(format!("copied the own files of {}: {data}", recorded.name()));
        }
        Ok(())
    }

    /// Names the data that no task has taken, and deletes the copies.
    pub(super) async fn complete_own_files(
        &self,
        records: &[AdoptionRecord],
        replies: &Replies,
    ) -> Result<()> {
        for (recorded, slot) in list_slots(records)? {
            let data = fs::read_to_string(self.worker.locate_arriving_files(&slot).join(DESCRIPTION));
            if data.is_ok() && !self.worker.awaits_files(&slot) {
                for record in records {
                    if record.containers.iter().any(|container| container.id == recorded.id) {
                        let id = recorded.id.clone();
                        self.records.update(&record.name, |own| own.moved_containers.push(id)).await?;
                    }
                }
            }
            if let Some(data) = data.ok().filter(|data| !data.is_empty() && self.worker.awaits_files(&slot)) {
                let (name, service) = (recorded.name(), slot.service);
                replies.note(format!(
                    "warning: these files of {name} stay in Docker, because {service} has no task here: {data}"
                ));
            }
        }
        self.discard_own_files(records).await?;
        Ok(())
    }

    /// Deletes the copies that wait for tasks.
    pub(super) async fn discard_own_files(&self, records: &[AdoptionRecord]) -> Result<()> {
        let (worker, stacks) =
            (self.worker.clone(), Vec::from_iter(records.iter().map(|it| it.stack.clone())));
        run_blocking(move || {
            let mut valid = stacks.iter().filter(|stack| check_name(stack).is_ok());
            valid.try_for_each(|stack| worker.discard_arriving_files(stack))
        })
        .await
    }

    /// Answers with the files that a return would give each container.
    pub(super) async fn list_own_files(&self, names: &[String], replies: &Replies) -> Result<()> {
        for (recorded, slot) in list_slots(&self.records.select(names).await)? {
            if recorded.is_running() {
                let files = self.worker.examine_own_files(&slot).await?;
                let directories = files.as_ref().map(|files| layers::describe(&files.summarise()));
                // Without a running Docker, the return fails anyway.
                let former_directories = describe_former_files(&recorded.id).await.unwrap_or_default();
                let (container, service) = (recorded.name().to_owned(), slot.service);
                let files = OwnFiles { container, service, directories, former_directories };
                replies.send(Reply::OwnFiles(files)).await;
            }
        }
        Ok(())
    }

    /// Has the files of the tasks saved when they end. No further task of the stacks may start.
    pub(super) async fn mark_own_files(&self, docker: &Docker, records: &[AdoptionRecord]) -> Result<()> {
        for (recorded, slot) in list_slots(records)? {
            if recorded.is_running() {
                // A pruned container is created again, from its image.
                let changes = if_found(list_changes(docker, &recorded.id).await)?.unwrap_or_default();
                let changed = convert_changes(&recorded, &changes);
                let marked = self.worker.mark_leaving_files(&slot, &recorded.id, changed).await;
                marked.with_context(|| format!("cannot keep the own files of {}", slot.service))?;
            }
        }
        Ok(())
    }

    /// Gives the container `id` the files that were saved for the `recorded` one, before it starts.
    pub(super) async fn return_own_files(&self, docker: &Docker, recorded: &str, id: &str) -> Result<()> {
        let saved = self.worker.locate_leaving_files(recorded);
        if !saved.exists() {
            return Ok(());
        }
        let container = docker.inspect_container(id).await?.context("it has vanished")?;
        ensure!(!container.is_running(), "it runs, so it cannot get the files from Wharf: stop it");
        let roots = Roots::find(docker).await?;
        let changed = convert_changes(&container, &list_changes(docker, id).await?);
        let root = roots.open(&container).await?;
        let time = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S%.3f").to_string();
        let kept = roots.locate_metadata(id).join(format!("before-wharf-{time}"));
        let returning = run_blocking(move || -> Result<_> {
            if let Some(root) = root {
                let former = changed.examine(&root.path())?;
                if !former.summarise().is_empty() {
                    former.save(&root.path(), &IdMaps::default(), &kept)?;
                }
                load_changed_files(&saved, &root.path(), &IdMaps::default())?;
                nix::unistd::syncfs(File::open(root.path())?)?;
            }
            // A repeated step must find all of the files or none.
            let used = saved.with_extension("used");
            if_exists(remove_tree(&used))?;
            fs::rename(&saved, &used)?;
            sync_parent(&used)?;
            Ok(remove_tree(&used)?)
        });
        returning.await.context("cannot give it its own files back")
    }
}
