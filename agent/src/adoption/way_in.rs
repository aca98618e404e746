//! The steps that take projects over from Docker. Whatever can be refused is refused in `begin`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use futures::future::{join, join_all};
use tokio::time::sleep;
use wharf_adopt::api::{Container, Info, ListedContainer, MountPoint, Network, Service, Volume, Whole};
use wharf_files::run_blocking;
use wharf_proto::adoption::MAX_PLAN_BYTES;
use wharf_proto::v1::{AdoptedVolume, AdoptionPhase, AdoptionRecord};

use super::containers::{self, POLL_INTERVAL, is_successor, is_task, list_in_order};
use super::copies::{Transfer, examine, identify, locate_data};
use super::docker::{Docker, check_name, parse};
use super::pruned::is_builtin_network;
use super::records::advance;
use super::replies::Replies;
use super::{Adoptions, barriers, connections, machine, own_files, swarm};
use crate::error::format_error;
use crate::volumes::room::make_room_in;
use crate::worker::list_volumes_with_data;

/// Longest wait for Swarm's tasks, and for other containers that use a volume.
const END_TIMEOUT: Duration = Duration::from_secs(120);
/// Size above which a lost copy takes longer than a start and a stop of the containers.
const LONG_COPY_BYTES: u64 = 1 << 30;

impl Adoptions {
    pub(super) async fn begin(&self, requested: Vec<AdoptionRecord>) -> Result<()> {
        let docker = Docker::connect().await?;
        let info: Info = docker.get("/info").await?;
        ensure!(
            !info.has_security_option("name=userns") && !info.has_security_option("name=rootless"),
            "its Docker is rootless or uses user namespaces, so the files of its volumes have other owners"
        );
        let known = self.records.list().await;
        let mut records = Vec::new();
        for request in requested {
            if known.iter().any(|other| other.name == request.name && other.phase() > AdoptionPhase::Copying)
            {
                continue;
            }
            check_request(&request, &known)?;
            let AdoptionRecord { name, stack, plan, containers, volumes, services, .. } = request;
            let mut record =
                AdoptionRecord { name, stack, plan, containers, services, ..AdoptionRecord::default() };
            record.since = jiff::Timestamp::now().as_second();
            for AdoptedVolume { source, target, .. } in volumes {
                record.volumes.push(AdoptedVolume { source, target, ..AdoptedVolume::default() });
            }
            inspect_all(&docker, &mut record).await?;
            records.push(record);
        }
        machine::check_jobs(&docker, &records, self.worker.node_name()).await?;
        own_files::check_readable(&docker, &records).await?;
        self.check_volumes(&records).await?;
        for record in records {
            self.records.insert(record).await?;
            self.new_record.notify_one();
        }
        Ok(())
    }

    /// Fails unless the volumes of new records can be copied, and can return.
    async fn check_volumes(&self, records: &[AdoptionRecord]) -> Result<()> {
        let volumes: Vec<AdoptedVolume> = records.iter().flat_map(|record| record.volumes.clone()).collect();
        let (worker, copies) = (self.worker.clone(), self.copies.clone());
        run_blocking(move || -> Result<_> {
            let mut taken = list_volumes_with_data(worker.volumes_dir())?;
            let mut bytes = 0_u64;
            let mut returning = Vec::new();
            for AdoptedVolume { source, target, inspection, .. } in volumes {
                ensure!(
                    taken.insert(target.clone()),
                    "it already has data in a volume {target}; if that is not needed: wharf volume rm {target}"
                );
                let directory = locate_data(&parse::<Volume>(&inspection)?)?;
                ensure!(
                    fs::metadata(&directory)?.dev() == fs::metadata(wharf_files::parent(&directory))?.dev(),
                    "a file system is mounted on volume {source}: use {} as a bind mount instead",
                    directory.display()
                );
                let size = examine(&directory)?.bytes;
                if !copies.has_begun(&target) {
                    bytes = bytes.saturating_add(size);
                }
                returning.push((directory, size));
            }
            make_room_in(worker.volumes_dir(), worker.volumes_dir(), bytes)?;
            check_room_for_return(worker.volumes_dir(), bytes, &returning)
        })
        .await
    }

    pub(super) async fn copy(&self, names: &[String], replies: &Replies) -> Result<()> {
        let mut transfers = Vec::new();
        for record in self.records.require(names).await? {
            for volume in &record.volumes {
                if volume.fingerprint.is_empty() {
                    transfers.push(create_transfer(volume)?);
                }
            }
        }
        self.copies.converge(&transfers, replies).await
    }

    pub(super) async fn stop(&self, names: &[String], replies: &Replies) -> Result<()> {
        let mut records = self.records.require(names).await?;
        records.retain(|record| record.phase() <= AdoptionPhase::Stopped);
        if records.is_empty() {
            return Ok(());
        }
        let is_untouched = records.iter().all(|record| record.phase() == AdoptionPhase::Copying);
        if is_untouched && self.has_lost_copy(&records) {
            self.copy(names, replies).await?;
        }
        let docker = Docker::connect().await?;
        // The copy may have taken hours. Later inspections would show the disabled policies.
        for record in &mut records {
            if record.phase() == AdoptionPhase::Copying {
                inspect_all(&docker, record).await?;
            }
        }
        if is_untouched {
            check_no_other_user(&docker, &records).await?;
            machine::check_jobs(&docker, &records, self.worker.node_name()).await?;
            connections::record(&docker, &mut records).await?;
        }
        for record in &mut records {
            advance(record, AdoptionPhase::Stopped);
            self.records.insert(record.clone()).await?;
        }
        self.update_fence().await;
        halt(&docker, &records, replies).await
    }

    /// Returns whether a volume would be copied from the start, as after a restart of the agent.
    fn has_lost_copy(&self, records: &[AdoptionRecord]) -> bool {
        let mut volumes = records.iter().flat_map(|record| &record.volumes);
        volumes.any(|volume| volume.fingerprint.is_empty() && !self.copies.has_begun(&volume.target))
    }

    /// Lets Docker serve the stopped projects while a long copy is repeated, and stops them again. That is
    /// safe until the first volume is delivered. Swarm's services are left alone, because they span nodes.
    async fn repeat_copy(
        &self,
        docker: &Docker,
        records: &[AdoptionRecord],
        replies: &Replies,
    ) -> Result<()> {
        let volumes: Vec<AdoptedVolume> = records.iter().flat_map(|record| record.volumes.clone()).collect();
        let is_safe = volumes.iter().all(|volume| volume.fingerprint.is_empty())
            && records.iter().all(|record| record.services.is_empty())
            && !list_in_order(records)?.concat().iter().any(|container| is_task(container));
        if is_safe {
            let transfers: Vec<Transfer> = volumes.iter().map(create_transfer).collect::<Result<_>>()?;
            let orders = transfers.clone();
            let bytes = run_blocking(move || -> Result<_> {
                orders
                    .iter()
                    .try_fold(0_u64, |sum, order| Ok(sum.saturating_add(examine(&order.source)?.bytes)))
            });
            if bytes.await? > LONG_COPY_BYTES {
                replies
                    .note("the copy was interrupted, so Docker runs the projects again meanwhile".to_owned());
                for error in self.start_containers(docker, records).await {
                    replies.note(format_error(&error));
                }
                self.copies.converge(&transfers, replies).await?;
            }
        }
        // An earlier agent may have ended while they ran.
        halt(docker, records, replies).await
    }

    pub(super) async fn deliver(&self, names: &[String], replies: &Replies) -> Result<()> {
        let mut records = self.records.require(names).await?;
        records.retain(|record| record.phase() < AdoptionPhase::Delivered);
        for record in &records {
            ensure!(record.phase() > AdoptionPhase::Copying, "{} is not stopped yet", record.name);
        }
        if records.is_empty() {
            return Ok(());
        }
        let docker = Docker::connect().await?;
        if self.has_lost_copy(&records) {
            Box::pin(self.repeat_copy(&docker, &records, replies)).await?;
        }
        wait_until_unused(&docker, &records).await?;
        // The sites are down, so no volume waits for another.
        let mut deliveries = Vec::new();
        for record in &records {
            self.worker.adopt_ports(&containers::list_ports(record)?);
            for volume in &record.volumes {
                deliveries.push(self.deliver_volume(&record.name, volume.clone(), replies));
            }
        }
        let own_files = Box::pin(self.deliver_own_files(&docker, &records, replies));
        let (volumes, own_files) = join(join_all(deliveries), own_files).await;
        volumes.into_iter().collect::<Result<()>>().and(own_files)?;
        if let Some(name) = find_user(&docker, &records).await? {
            bail!("container {name} has started during the copy; run: wharf adopt --undo");
        }
        for record in &records {
            self.records.update(&record.name, |record| advance(record, AdoptionPhase::Delivered)).await?;
        }
        self.update_fence().await;
        self.worker.refresh_volumes().await;
        Ok(())
    }

    /// Makes the copy of a volume a volume of the node, unless an earlier call has done that.
    async fn deliver_volume(
        &self,
        project: &str,
        mut volume: AdoptedVolume,
        replies: &Replies,
    ) -> Result<()> {
        let transfer = create_transfer(&volume)?;
        let (worker, order, recorded) = (self.worker.clone(), transfer.clone(), volume.fingerprint.clone());
        let (source, identity, is_installed) = run_blocking(move || -> Result<_> {
            // The record is written first, so the agent may have ended before it renamed the copy.
            let is_installed = match worker.find_volume_data(&order.name)? {
                Some(data) => examine(&data)?.fingerprint == recorded,
                None => false,
            };
            Ok((examine(&order.source)?.fingerprint, identify(&order.source)?, is_installed))
        })
        .await?;
        if is_installed {
            ensure!(
                source == volume.source_fingerprint,
                "Docker's volume {} has changed since it was copied; run: wharf adopt --undo",
                volume.source
            );
            return Ok(());
        }
        let copy = self.copies.finish(&transfer).await?.context("the copy is missing")?;
        let directory = copy.data_dir();
        volume.fingerprint = run_blocking(move || examine(&directory)).await?.fingerprint;
        volume.source_fingerprint = source;
        volume.source_identity = identity;
        self.records.update_volume(project, &volume).await?;
        let worker = self.worker.clone();
        let installed = run_blocking(move || anyhow::Ok(worker.install_adopted_copy(copy)?)).await;
        installed.with_context(|| format!("cannot create volume {}", volume.target))?;
        replies.note(format!("verified volume {}", volume.target));
        Ok(())
    }

    pub(super) async fn confirm(&self, names: &[String], replies: &Replies) -> Result<()> {
        let records = self.records.require(names).await?;
        for record in &records {
            ensure!(record.phase() >= AdoptionPhase::Delivered, "{} is not delivered yet", record.name);
            let confirm = |record: &mut AdoptionRecord| {
                // The first confirmation must not hide a container that has run beside the new tasks.
                if record.phase() == AdoptionPhase::Adopted {
                    record.revived.clear();
                    record.visits.clear();
                }
                advance(record, AdoptionPhase::Adopted);
            };
            self.records.update(&record.name, confirm).await?;
        }
        // A failure is no reason to give healthy stacks back.
        if let Err(error) = self.complete_own_files(&records, replies).await {
            replies.note(format!("warning: {}", format_error(&error)));
        }
        Ok(())
    }
}

/// Stops Docker's side, so that it stays stopped.
async fn halt(docker: &Docker, records: &[AdoptionRecord], replies: &Replies) -> Result<()> {
    let groups = list_in_order(records)?;
    for container in groups.concat() {
        containers::hold_volumes(docker, &container).await?;
        if !is_task(&container) {
            containers::disable_restarts(docker, &container.id).await?;
        }
    }
    let names: Vec<String> = records.iter().map(|record| record.name.clone()).collect();
    replies.note(format!("stopping {} in Docker", names.join(", ")));
    for record in records {
        for service in &record.services {
            swarm::suspend(docker, service).await?;
        }
    }
    for group in &groups {
        let mut stops = Vec::new();
        for container in group.iter().filter(|container| !is_task(container)) {
            stops.push(stop_for_good(docker, container, replies));
        }
        join_all(stops).await.into_iter().collect::<Result<()>>()?;
    }
    Ok(())
}

async fn stop_for_good(docker: &Docker, container: &Container, replies: &Replies) -> Result<()> {
    containers::stop_all(docker, std::slice::from_ref(&container.id)).await?;
    if let Err(error) = barriers::raise(docker, container).await {
        replies
            .note(format!("warning: Docker may be able to start an old container: {}", format_error(&error)));
    }
    Ok(())
}

/// Fails unless each of Docker's directories has room for a copy beside it, after `incoming` bytes have
/// arrived in `volumes`. Otherwise a stack that does not work could not return. Blocks.
fn check_room_for_return(volumes: &Path, incoming: u64, directories: &[(PathBuf, u64)]) -> Result<()> {
    let own_disk = volumes.ancestors().find_map(|path| fs::metadata(path).ok()).map(|found| found.dev());
    let mut needs: BTreeMap<u64, u64> = own_disk.map(|disk| (disk, incoming)).into_iter().collect();
    for (directory, bytes) in directories {
        let need = needs.entry(fs::metadata(directory)?.dev()).or_default();
        *need = need.saturating_add(*bytes);
    }
    for (directory, _) in directories {
        let need = needs.get(&fs::metadata(directory)?.dev()).copied().unwrap_or_default();
        make_room_in(volumes, directory, need)
            .context("there is no room for the way back, which needs another copy")?;
    }
    Ok(())
}

fn create_transfer(volume: &AdoptedVolume) -> Result<Transfer> {
    Ok(Transfer {
        name: volume.target.clone(),
        source: locate_data(&parse::<Volume>(&volume.inspection)?)?,
        staging: None,
    })
}

/// Checks the names in a new record, and that no other record has its containers or volumes.
fn check_request(request: &AdoptionRecord, known: &[AdoptionRecord]) -> Result<()> {
    check_name(&request.name)?;
    ensure!(request.plan.len() <= MAX_PLAN_BYTES, "the files of {} are larger than 2 MiB", request.name);
    let list_ids = |record: &AdoptionRecord| -> BTreeSet<String> {
        let containers = record.containers.iter().map(|container| container.id.clone());
        let services = record.services.iter().map(|service| service.id.clone());
        containers.chain(services).chain(record.volumes.iter().map(|volume| volume.source.clone())).collect()
    };
    let ids = list_ids(request);
    for id in ids.iter().chain(request.volumes.iter().map(|volume| &volume.target)) {
        check_name(id)?;
    }
    for other in known.iter().filter(|other| other.name != request.name) {
        if let Some(id) = list_ids(other).intersection(&ids).next() {
            bail!("{id} belongs to the adoption of {0}; first run: wharf adopt --undo {0}", other.name);
        }
    }
    Ok(())
}

/// Stores the present inspections in a record. Fails if Docker's side is no longer that of the plan.
async fn inspect_all(docker: &Docker, record: &mut AdoptionRecord) -> Result<()> {
    let name = record.name.clone();
    let outdated = |kind: &str, id: &str| format!("{kind} {id} of {name} no longer exists; plan again");
    let mut networks = BTreeSet::new();
    for mut container in std::mem::take(&mut record.containers) {
        // A new record has no inspections yet.
        let earlier: Option<Container> =
            if container.inspection.is_empty() { None } else { Some(parse(&container.inspection)?) };
        let Some(mut inspection) = docker.inspect_container(&container.id).await? else {
            // Swarm deletes the containers of ended tasks at any time.
            let was_ended_task = earlier.is_some_and(|earlier| is_task(&earlier) && !earlier.is_running());
            ensure!(was_ended_task, outdated("container", &container.id));
            continue;
        };
        // Its successor has other anonymous volumes, or runs on another node.
        let has_ended = earlier.is_some_and(|earlier| earlier.is_running()) && !inspection.is_running();
        ensure!(!has_ended || !is_task(&inspection), "a task of {name} has ended meanwhile; plan again");
        if !is_task(&inspection) {
            networks.extend(list_networks(&inspection));
        }
        if let Some(image) = docker.inspect_image(&inspection.image).await? {
            record
                .image_digests
                .extend(image.repo_digests.first().map(|name| (image.id.clone(), name.clone())));
        }
        // Placeholders and the way back need an id that Docker still knows.
        if let Some(image) = docker.find_image_of(&inspection).await? {
            super::docker::set(&mut inspection.json, &["Image"], image.id.clone().into());
        }
        container.inspection = inspection.json.to_string();
        record.containers.push(container);
    }
    record.networks.clear();
    for network in networks {
        if let Some(inspection) = docker.inspect::<Whole<Network>>(&format!("/networks/{network}")).await? {
            record.networks.push(inspection.json.to_string());
        }
    }
    for volume in &mut record.volumes {
        let found = docker.inspect::<Whole<Volume>>(&format!("/volumes/{}", volume.source)).await?;
        volume.inspection = found.with_context(|| outdated("volume", &volume.source))?.json.to_string();
    }
    for service in &mut record.services {
        let found = docker.inspect::<Whole<Service>>(&format!("/services/{}", service.id)).await?;
        service.inspection = found.with_context(|| outdated("service", &service.id))?.json.to_string();
    }
    Ok(())
}

fn list_networks(container: &Container) -> Vec<String> {
    container.network_settings.networks.keys().filter(|name| !is_builtin_network(name)).cloned().collect()
}

/// Waits until no container of the records runs, and no other one writes to their volumes.
pub(super) async fn wait_until_unused(docker: &Docker, records: &[AdoptionRecord]) -> Result<()> {
    let deadline = Instant::now() + END_TIMEOUT;
    while let Some(name) = find_user(docker, records).await? {
        ensure!(Instant::now() < deadline, "container {name} still runs in Docker: stop it, and try again");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Fails if a container would still use the data after the stop, which `deliver` would await in vain.
async fn check_no_other_user(docker: &Docker, records: &[AdoptionRecord]) -> Result<()> {
    for user in list_users(docker, records).await? {
        let mut recorded = records.iter().flat_map(|record| &record.containers);
        ensure!(
            user.labels.contains_key(swarm::SERVICE_LABEL) || recorded.any(|it| it.id == user.id),
            "container {} is not in the plan, but runs with the same data: stop it, or plan again",
            user.name()
        );
    }
    Ok(())
}

pub(super) async fn find_user(docker: &Docker, records: &[AdoptionRecord]) -> Result<Option<String>> {
    Ok(list_users(docker, records).await?.first().map(|listed| listed.name().to_owned()))
}

/// Returns the running containers that belong to the records, or can write to one of their volumes.
async fn list_users(docker: &Docker, records: &[AdoptionRecord]) -> Result<Vec<ListedContainer>> {
    let running: Vec<ListedContainer> = docker.get("/containers/json").await?;
    let recorded = list_in_order(records)?.concat();
    let writes_volume = |mount: &MountPoint| {
        let mut volumes = records.iter().flat_map(|record| &record.volumes);
        mount.is_writable && volumes.any(|volume| volume.source == mount.name)
    };
    let users = running.into_iter().filter(|listed| {
        recorded.iter().any(|known| is_successor(listed, known)) || listed.mounts.iter().any(writes_volume)
    });
    Ok(users.collect())
}
