//! The steps of a volume job that open a repository, and make and load backups.

use anyhow::{Result, bail};
use wharf_proto::v1::{OpenRepository, SavedCopy, UploadBackup, VolumeReply};

use super::Job;
use super::files::{JobFiles, Purpose};
use crate::volumes::mirror::extras;
use crate::volumes::restic::Restic;
use crate::volumes::room::check_download;

impl Job {
    /// Opens a repository. restic computes its key for half a second, so the first files are copied
    /// meanwhile. `bytes` in the reply tells the leader that this round has succeeded.
    pub(super) async fn open_repository(&mut self, request: &OpenRepository) -> Result<VolumeReply> {
        let data = &self.worker.components.node_config.data_dir;
        let allowance = request.staging_allowance;
        let staging = async {
            if allowance == 0 {
                return Ok(0);
            }
            self.use_files(move |files| files.begin_upload(allowance)).await
        };
        let (restic, bytes) = tokio::try_join!(Restic::open(request, data, self.progress.clone()), staging)?;
        let restic_version = if request.asks_version { restic.read_version().await } else { 0 };
        self.restic = Some(restic);
        let location = std::path::PathBuf::from(&request.repository);
        let shares_disk = self
            .use_files(move |files| Ok(location.is_absolute() && files.shares_disk_with(&location)))
            .await?;
        Ok(VolumeReply { stages_files: true, bytes, shares_disk, restic_version, ..VolumeReply::default() })
    }

    /// Makes a backup of the job's copy, or of the volume itself if there is no copy.
    pub(super) async fn upload(&self, request: &UploadBackup) -> Result<VolumeReply> {
        let restic = self.find_repository()?;
        let source = self.use_files(JobFiles::prepare_upload).await?;
        let attempt =
            restic.upload(&source.directory, &self.name, request, &source.extras, source.is_shared).await?;
        let changes = self.use_files(JobFiles::describe_changes).await;
        // restic misses a file that a program deletes after the kernel has forgotten it.
        let outdated = match (changes, &attempt.omission) {
            (Ok(changes), _) if !changes.is_empty() => Ok(changes),
            (Ok(_), omission) => Ok(omission.clone().unwrap_or_default()),
            (Err(error), _) => Err(error),
        };
        if !outdated.as_ref().is_ok_and(String::is_empty) {
            restic.reject(&attempt).await?;
            let outdated = outdated?;
            if !source.is_shared {
                bail!(outdated);
            }
            return Ok(VolumeReply { outdated, ..VolumeReply::default() });
        }
        let id = restic.confirm(&self.name, &attempt).await?;
        self.progress.expect_bytes(0);
        drop(source);
        let backup = id.clone();
        self.use_files(move |files| files.end_upload(&backup)).await?;
        Ok(VolumeReply {
            copies: vec![SavedCopy {
                volume: self.name.clone(),
                id,
                created: request.at,
                cluster: request.cluster.clone(),
                stack: request.stack.clone(),
                by_hand: request.by_hand,
                number: request.number,
            }],
            ..VolumeReply::default()
        })
    }

    /// Loads a backup as a point. The step `Replace` then returns to it.
    pub(super) async fn download(&self, id: &str) -> Result<()> {
        let restic = self.find_repository()?;
        let plan = restic.plan_download(id).await?;
        self.progress.expect_bytes(plan.total_bytes);
        let bytes = plan.needed_bytes;
        let is_sparse = plan.is_sparse;
        let cancelled = self.cancelled.clone();
        let directory = self.use_files(move |files| files.create_directory(bytes, Purpose::Restore)).await?;
        if let Err(error) = restic.download(id, &plan, &directory).await {
            let check = move |_: &mut JobFiles| check_download(&directory, bytes);
            return self.use_files(check).await.and(Err(error));
        }
        self.use_files(move |_| extras::restore(&directory, is_sparse, &cancelled)).await?;
        self.use_files(JobFiles::load_download).await
    }
}
