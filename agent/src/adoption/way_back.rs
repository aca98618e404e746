//! The steps that give projects back to Docker.
//!
//! A volume is copied into a directory beside Docker's, and the two are exchanged in one step. Files that
//! were written over the old ones would mix two states of a database. Docker's old directory is kept.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
use serde_json::json;
use tokio::time::sleep;
use wharf_adopt::api::{Network, Volume, Whole, find_value};
use wharf_files::{run_blocking, sync_parent};
use wharf_proto::v1::{AdoptedVolume, AdoptionPhase, AdoptionRecord};

use super::containers::{self, POLL_INTERVAL, is_task, list_in_order};
use super::copies::{Transfer, examine, identify, locate_data};
use super::docker::{Docker, Inspection, parse};
use super::records::advance;
use super::replies::Replies;
use super::way_in::{find_user, wait_until_unused};
use super::{Adoptions, barriers, pruned, swarm};
use crate::error::format_error;
use crate::network::machine_routes::restore_link_routes;

/// Longest wait for the removal of a network of Wharf that has the subnet of one of Docker's.
const ROUTE_TIMEOUT: Duration = Duration::from_secs(10);

/// Remaining step of the return of a volume.
enum Need {
    /// Docker's directory has the newest data.
    Nothing,
    /// A user has removed Wharf's volume.
    Removed,
    Copy(Transfer),
    /// The directories are exchanged, and the old one still has the name of the copy.
    Tidy,
}

impl Adoptions {
    pub(super) async fn copy_back(&self, names: &[String], replies: &Replies) -> Result<()> {
        let mut records = self.records.select(names).await;
        records.retain(is_with_wharf);
        if records.is_empty() {
            return Ok(());
        }
        let docker = Docker::connect().await?;
        // A lost image must stop the return while the stacks still run. Once it has begun, or after a failed
        // adoption, one container must not keep the others down.
        let mut adopted = records.clone();
        adopted.retain(|record| record.phase() == AdoptionPhase::Adopted);
        let recorded = list_in_order(&adopted)?.concat();
        for container in &recorded {
            if container.is_running() && !is_task(container) {
                Box::pin(pruned::prepare_image(&docker, &self.images, container, &adopted)).await?;
            }
        }
        let mut transfers = Vec::new();
        for record in &records {
            for volume in &record.volumes {
                if !volume.is_returned
                    && let (_, Need::Copy(transfer)) = self.find_need(&docker, volume).await?
                {
                    transfers.push(transfer);
                }
            }
        }
        self.copies.converge(&transfers, replies).await?;
        // `give_back` awaits such a container too, but by then the stacks are down.
        if let Some(name) = find_user(&docker, &adopted).await? {
            replies.note(format!(
                "waiting for the end of container {name}, which can write to Docker's data; no task stops meanwhile"
            ));
            wait_until_unused(&docker, &adopted).await?;
        }
        self.advance_all(&records, AdoptionPhase::Returning).await?;
        self.mark_own_files(&docker, &records).await
    }

    pub(super) async fn give_back(&self, names: &[String], replies: &Replies) -> Result<()> {
        let (records, others): (Vec<_>, Vec<_>) =
            self.records.select(names).await.into_iter().partition(is_with_wharf);
        if !records.is_empty() {
            let docker = Docker::connect().await?;
            self.advance_all(&records, AdoptionPhase::Returning).await?;
            for record in &records {
                let volumes: Vec<String> =
                    record.volumes.iter().map(|volume| volume.target.clone()).collect();
                self.worker.wait_until_stack_ended(&record.stack, &volumes).await?;
            }
            self.worker.save_all_leaving_files().await?;
            wait_until_unused(&docker, &records).await?;
            for record in &records {
                for volume in &record.volumes {
                    if !volume.is_returned {
                        let returned =
                            self.return_volume(&docker, &record.name, volume.clone(), replies).await;
                        returned.with_context(|| format!("cannot give volume {} back", volume.target))?;
                    }
                }
            }
            self.advance_all(&records, AdoptionPhase::Returned).await?;
        }
        // Wharf has never written to the volumes of these. A record that is still copying stays in its phase,
        // which tells `resume` that its containers were not touched.
        for record in others {
            if record.phase() == AdoptionPhase::Stopped {
                let finish = |record: &mut AdoptionRecord| {
                    for volume in &mut record.volumes {
                        volume.is_returned = true;
                    }
                    advance(record, AdoptionPhase::Returned);
                };
                self.records.update(&record.name, finish).await?;
                // An interrupted delivery may have left volumes, which the client must see to remove them.
                self.worker.refresh_volumes().await;
            }
        }
        Ok(())
    }

    async fn advance_all(&self, records: &[AdoptionRecord], phase: AdoptionPhase) -> Result<()> {
        for record in records {
            self.records.update(&record.name, |record| advance(record, phase)).await?;
        }
        self.update_fence().await;
        Ok(())
    }

    /// Returns Docker's directory of a volume, and what it needs. Creates a volume that a prune has removed.
    async fn find_need(&self, docker: &Docker, volume: &AdoptedVolume) -> Result<(PathBuf, Need)> {
        let path = format!("/volumes/{}", volume.source);
        let inspection: Volume = if let Some(found) = docker.inspect(&path).await? {
            found
        } else {
            let old: Volume = parse(&volume.inspection)?;
            let request = json!({ "Name": volume.source, "Labels": old.labels, "DriverOpts": old.options });
            docker.post("/volumes/create", &request).await?;
            docker.get(&path).await?
        };
        let (worker, volume) = (self.worker.clone(), volume.clone());
        run_blocking(move || -> Result<_> {
            let directory = locate_data(&inspection)?;
            let staging = locate_staging(&directory);
            let need = if fs::metadata(&directory)?.ino() == volume.returning_inode {
                Need::Tidy
            } else if let Some(source) = worker.find_volume_data(&volume.target)? {
                let is_original = identify(&directory)? == volume.source_identity;
                if is_original && examine(&source)?.fingerprint == volume.fingerprint {
                    Need::Nothing
                } else {
                    Need::Copy(Transfer { name: volume.target, source, staging: Some(staging) })
                }
            } else {
                Need::Removed
            };
            Ok((directory, need))
        })
        .await
    }

    async fn return_volume(
        &self,
        docker: &Docker,
        project: &str,
        mut volume: AdoptedVolume,
        replies: &Replies,
    ) -> Result<()> {
        // A volume that gets or loses a standby has its data moved on the node. The claim delays that.
        let _claim = self.worker.standbys().begin_job(&volume.target).await?;
        let (directory, need) = self.find_need(docker, &volume).await?;
        let staging = locate_staging(&directory);
        if let Need::Copy(transfer) = &need {
            self.copies.finish(transfer).await?;
            volume.returning_inode = fs::metadata(&staging)?.ino();
            self.records.update_volume(project, &volume).await?;
            renameat2(AT_FDCWD, &staging, AT_FDCWD, &directory, RenameFlags::RENAME_EXCHANGE)?;
        }
        match need {
            Need::Nothing => {}
            Need::Removed => replies.note(format!(
                "volume {} no longer exists, so Docker continues with its data from before the adoption",
                volume.target
            )),
            Need::Copy(_) | Need::Tidy => {
                let time = jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S").to_string();
                let kept = directory.with_file_name(format!("before-wharf-{time}"));
                replies.note(format!(
                    "returned volume {}; Docker's older data is in {}",
                    volume.target,
                    kept.display()
                ));
                run_blocking(move || -> Result<_> {
                    wharf_files::if_exists(fs::rename(&staging, &kept))?;
                    Ok(sync_parent(&kept)?)
                })
                .await?;
            }
        }
        volume.is_returned = true;
        self.records.update_volume(project, &volume).await
    }

    pub(super) async fn resume(&self, names: &[String], replies: &Replies) -> Result<()> {
        let records = self.records.select(names).await;
        for record in &records {
            ensure!(!is_with_wharf(record), "Wharf still has the newest data of {}", record.name);
        }
        let mut stopped = records.clone();
        stopped.retain(|record| record.phase() != AdoptionPhase::Copying);
        if !stopped.is_empty() {
            for record in &stopped {
                self.worker.wait_until_stack_ended(&record.stack, &[]).await?;
            }
            let docker = Docker::connect().await?;
            replies.note(format!("starting {} in Docker", names.join(", ")));
            restore_networks(&docker, &stopped, replies).await?;
            // One container that cannot start must not keep the others down.
            let mut errors = self.start_containers(&docker, &stopped).await;
            for record in &stopped {
                for service in &record.services {
                    errors.extend(swarm::resume(&docker, service).await.err());
                }
            }
            if !errors.is_empty() {
                let reasons = Vec::from_iter(errors.iter().map(format_error)).join("; ");
                bail!("{reasons}; mend that, and run wharf adopt --undo again");
            }
        }
        self.discard_own_files(&records).await?;
        for record in &records {
            for volume in &record.volumes {
                self.copies.discard(&volume.target);
            }
            self.records.remove(&record.name).await?;
        }
        self.update_fence().await;
        Ok(())
    }

    /// Starts the containers in the reverse order of their stop, and returns the errors.
    pub(super) async fn start_containers(
        &self,
        docker: &Docker,
        records: &[AdoptionRecord],
    ) -> Vec<anyhow::Error> {
        let mut groups = match list_in_order(records) {
            Ok(groups) => groups,
            Err(error) => return vec![error],
        };
        groups.reverse();
        let recorded = groups.concat();
        let placeholders = self.placeholders.lock().await;
        let mut errors = Vec::from_iter(barriers::lift(docker, &recorded).await.err());
        drop(placeholders);
        for group in &groups {
            let mut awaited = Vec::new();
            for container in group {
                match self.start_container(docker, container, &groups).await {
                    Ok(Some(id)) if containers::is_awaited(container, &groups) => awaited.push(id),
                    Ok(_) => {}
                    Err(error) => {
                        errors.push(error.context(format!("container {}", container.name())));
                    }
                }
            }
            for id in awaited {
                errors.extend(containers::wait_for_health(docker, &id).await.err());
            }
        }
        errors
    }

    /// Gives a container its recorded state. Returns its present id if it was started.
    async fn start_container(
        &self,
        docker: &Docker,
        recorded: &Inspection,
        all: &[Vec<Inspection>],
    ) -> Result<Option<String>> {
        // Swarm creates new containers. The holder stays, because they may need its volumes later.
        if is_task(recorded) {
            return Ok(None);
        }
        let policy = &recorded.host_config.restart_policy;
        if !recorded.is_running() {
            containers::set_restart_policy(docker, &recorded.id, policy).await?;
            return Ok(None);
        }
        let id = pruned::restore_container(docker, &self.images, recorded, all).await?;
        Box::pin(self.return_own_files(docker, &recorded.id, &id)).await?;
        containers::set_restart_policy(docker, &id, policy).await?;
        containers::start(docker, &id).await?;
        containers::release_volumes(docker, recorded).await?;
        Ok(Some(id))
    }
}

/// Returns whether Wharf's volumes may have newer data than Docker's.
pub(super) fn is_with_wharf(record: &AdoptionRecord) -> bool {
    matches!(record.phase(), AdoptionPhase::Delivered | AdoptionPhase::Adopted | AdoptionPhase::Returning)
}

/// Returns the place of the copy that is to replace one of Docker's directories.
fn locate_staging(directory: &Path) -> PathBuf {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    directory.with_file_name(format!("{name}.from-wharf"))
}

/// Creates the networks that a prune has removed, and gives their bridges the routes back that networks of
/// Wharf with the same subnets have replaced.
async fn restore_networks(docker: &Docker, records: &[AdoptionRecord], replies: &Replies) -> Result<()> {
    let deadline = Instant::now() + ROUTE_TIMEOUT;
    for record in records {
        for recorded in &record.networks {
            let recorded: Whole<Network> = parse(recorded)?;
            if recorded.scope != "local" {
                continue;
            }
            let network = pruned::restore_network(docker, &recorded).await?;
            let bridge = match find_value(&network.options, "com.docker.network.bridge.name") {
                "" => format!("br-{:.12}", network.id),
                name => name.to_owned(),
            };
            while !restore_link_routes(&bridge).await? {
                if Instant::now() > deadline {
                    replies.note(format!(
                        "the subnet of Docker's network {} is routed elsewhere: remove the network of Wharf that \
                         has it, and restart Docker",
                        network.name
                    ));
                    break;
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }
    Ok(())
}
