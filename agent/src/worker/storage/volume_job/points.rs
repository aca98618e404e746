//! Takes the steps of restore points, which `points.proto` describes, and lets old points expire.

#![allow(
    clippy::redundant_closure_for_method_calls,
    reason = "the methods of `Return` fit only one lifetime"
)]

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;
use wharf_model::DataId;
use wharf_proto::project::CONTENT_NAME;
use wharf_proto::v1::point_step::Step as Point;
use wharf_proto::v1::volume_step::Step;
use wharf_proto::v1::{
    CopiedVolume, CopyRound, PointReturn, PointStep, StepFailure, StoredPoint, VolumeReply,
};

use super::Job;
use super::files::{JobFiles, NodePath};
use crate::volumes::points::{Keeping, Lack, classify_failure, complete_points, expiry};
use crate::volumes::room::check_download;
use crate::worker::Worker;
use crate::worker::storage::named_volumes::{INCOMING_PREFIX, IncomingVolume, is_volume_name};

const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Returns the name of a job's volume, or else the source of the bind mount that the job is about.
pub(super) fn name_data(name: String, path: &str) -> Result<String> {
    if name.is_empty() && path.starts_with('/') {
        return Ok(DataId::parse(path).as_str().to_owned());
    }
    ensure!(is_volume_name(&name), "{name:?} is not a valid volume name");
    Ok(name)
}

/// Fails for a step that needs a volume, if `name` is the source of a bind mount.
pub(super) fn check_step(name: &str, step: &Step) -> Result<()> {
    let needs_no_volume = matches!(
        step,
        Step::Point(_) | Step::MeasurePath(_) | Step::Pause(_) | Step::Resume(_) | Step::OpenRepository(_)
    );
    ensure!(needs_no_volume || !name.starts_with('/'), "the leader has requested a step that needs a volume");
    Ok(())
}

impl Job {
    pub(super) async fn take_point_step(&mut self, PointStep { step }: PointStep) -> Result<VolumeReply> {
        let mut reply = VolumeReply::default();
        match step.context("this version of the agent does not support the request: upgrade the node")? {
            Point::Estimate(request) => {
                let estimate = move |files: &mut JobFiles| files.estimate_point(&request);
                reply.estimate = Some(self.use_files(estimate).await?);
            }
            Point::Round(round) => {
                let keeping =
                    if round.backup_began > 0 { Keeping::InBackup(round.backup) } else { Keeping::OnNode };
                let run = move |files: &mut JobFiles, is_last| files.run_point_round(keeping, is_last);
                reply = self.run_round(&CopyRound { last: round.last }, run).await?;
            }
            Point::Keep(keep) => {
                reply.points.push(self.use_files(move |files| files.keep_point(&keep.name)).await?);
            }
            Point::PrepareReturn(point) => self.prepare_return(&point).await?,
            Point::SetAside(request) => reply.points.push(self.set_aside(request).await?),
            Point::Replace(request) => {
                self.worker.wait_until_users_cleaned_up(&self.name).await?;
                self.replace(request).await?;
                self.worker.refresh_volumes().await;
            }
            Point::UndoReplace(request) => self.use_files(move |files| undo(files, &request)).await?,
            Point::Settle(name) => self.use_files(move |files| files.points().settle(&name)).await?,
            Point::Remove(name) => self.use_files(move |files| files.points().remove(&name)).await?,
            Point::List(_) => {
                reply.points = self.use_files(|files| files.points().list_of_releases()).await?;
            }
        }
        Ok(reply)
    }

    /// Verifies a point, and takes the files from its backup that the node lacks.
    async fn prepare_return(&self, point: &str) -> Result<()> {
        let mut lack = self.find_lack(point).await?;
        if let Some(restic) = &self.restic
            && !lack.paths.is_empty()
            && !lack.backup.is_empty()
        {
            let (volumes, bytes) = (self.worker.volumes_dir().to_owned(), lack.bytes);
            let name = point.to_owned();
            let create = move |files: &mut JobFiles| {
                files.use_return(&name, |returning| returning.prepare_download(bytes))?;
                // The copy never becomes a volume, so its name does not matter.
                Ok((IncomingVolume::create(&volumes, "point")?, files.locate_in_backup()))
            };
            let created = self.use_files(create).await;
            let (copy, prefix) = created.context("the files that have changed must come from the backup")?;
            let paths = join_paths(&prefix, &lack);
            self.progress.expect_bytes(bytes);
            let mut downloaded = restic.download_files(&lack.backup, &paths, copy.directory()).await;
            if downloaded.is_err() {
                let directory = copy.directory().to_owned();
                let check = move |_: &mut JobFiles| check_download(&directory, bytes);
                downloaded = self.use_files(check).await.and(downloaded);
            }
            let (name, lacking) = (point.to_owned(), lack);
            let supply = move |files: &mut JobFiles| {
                files.use_return(&name, |returning| returning.supply(&lacking, copy.directory(), &prefix))
            };
            self.use_files(supply).await?;
            lack = self.find_lack(point).await?;
            if !lack.paths.is_empty() {
                downloaded.with_context(|| format!("cannot read the point's backup {}", lack.backup))?;
            }
        }
        Ok(lack.check()?)
    }

    /// Gives the data the files of the point. An open repository allows to clear files away for a download.
    async fn replace(&self, request: PointReturn) -> Result<()> {
        let rewrite = |request: PointReturn| {
            self.use_files(move |files| files.rewrite_data(&request, |step, previous| step.replace(previous)))
        };
        let Err(error) = rewrite(request.clone()).await else { return Ok(()) };
        let (Some(restic), Some(StepFailure::PointIncomplete)) = (&self.restic, classify_failure(&error))
        else {
            return Err(error);
        };
        let Lack { bytes, backup, .. } = self.find_lack(&request.point).await?;
        // Nothing goes for a backup that is out of reach.
        restic
            .plan_download(&backup)
            .await
            .with_context(|| format!("cannot read the point's backup {backup}"))?;
        let PointReturn { point, previous } = request.clone();
        self.use_files(move |files| files.use_return(&point, |step| step.clear(&previous, bytes))).await?;
        self.prepare_return(&request.point).await?;
        rewrite(request).await
    }

    async fn find_lack(&self, point: &str) -> Result<Lack> {
        let point = point.to_owned();
        self.use_files(move |files| files.use_return(&point, |returning| returning.prepare())).await
    }

    async fn set_aside(&self, request: PointReturn) -> Result<StoredPoint> {
        let PointReturn { point, previous } = request.clone();
        let find = move |files: &mut JobFiles| files.use_return(&point, |step| step.find_previous(&previous));
        if let Some(summary) = self.use_files(find).await? {
            return Ok(summary);
        }
        self.worker.wait_until_users_cleaned_up(&self.name).await?;
        match self.prepare_return(&request.point).await {
            // `replace` makes that room, or fails before it changes anything.
            Err(error) if classify_failure(&error) == Some(StepFailure::NoRoom) => {}
            prepared => prepared?,
        }
        self.use_files(move |files| {
            files.use_return(&request.point, |step| step.set_aside(&request.previous))
        })
        .await
    }
}

/// Returns the paths that the lacking files have in a backup.
fn join_paths(prefix: &Path, lack: &Lack) -> Vec<Vec<u8>> {
    lack.saved_paths.iter().map(|path| [prefix.as_os_str().as_bytes(), &path[..]].join(&b'/')).collect()
}

fn undo(files: &JobFiles, request: &PointReturn) -> io::Result<()> {
    // If the data is unchanged, it does not matter whether it is in use, or there at all.
    if files.points().has_begun_return(&request.previous)? {
        files.rewrite_data(request, |returning, previous| returning.undo(previous))?;
    }
    if request.previous == request.point { Ok(()) } else { files.points().remove(&request.previous) }
}

impl Worker {
    /// Copies `path` of a point, with its parents, to the `_data` of a temporary directory. `path` is
    /// relative to the directory that containers see of the volume.
    pub(crate) async fn extract_point_files(
        self: &Arc<Self>,
        volume: &CopiedVolume,
        point: &str,
        path: &Path,
    ) -> Result<TempDir> {
        let name = name_data(volume.name.clone(), &volume.path)?;
        let node_path =
            (!volume.path.is_empty()).then(|| NodePath { path: volume.path.clone(), is_in_place: false });
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        let files = JobFiles::new(self.clone(), name, volume.has_limit, node_path, cancelled, Arc::default());
        let root = PathBuf::from(if volume.is_project_copy { CONTENT_NAME } else { "" });
        let mut path_in_point = root.clone();
        path_in_point.extend(path.components().filter(|part| matches!(part, Component::Normal(_))));
        let (volumes, point) = (self.volumes_dir().to_owned(), point.to_owned());
        let source = format!("{}:/{}", volume.name, path.display());
        let extract = move || -> io::Result<TempDir> {
            let mut builder = tempfile::Builder::new();
            builder.prefix(INCOMING_PREFIX).permissions(Permissions::from_mode(0o700));
            let directory = builder.tempdir_in(volumes)?;
            let all = directory.path().join("point");
            let lack = files.use_return(&point, |returning| returning.extract(&path_in_point, &all))?;
            lack.check_copy(&source)?;
            // The content of a project's copy can be a single file, or a link.
            let content = all.join(root);
            let is_directory = content.symlink_metadata().is_ok_and(|found| found.is_dir());
            fs::rename(if is_directory { content } else { all }, directory.path().join("_data"))?;
            Ok(directory)
        };
        Ok(tokio::task::spawn_blocking(extract).await??)
    }

    /// Removes expired points and snapshots of restores, and completes older points, now and then. Never
    /// returns.
    pub(in crate::worker) async fn expire_points(self: Arc<Self>) {
        loop {
            let worker = self.clone();
            let tend = move || {
                worker.expire_old_data();
                complete_points(worker.volumes_dir())
            };
            if let Ok(Err(error)) = tokio::task::spawn_blocking(tend).await {
                tracing::warn!(%error, "cannot list the restore points; it is retried later");
            }
            tokio::time::sleep(EXPIRY_INTERVAL).await;
        }
    }

    /// Blocks.
    fn expire_old_data(&self) {
        match expiry::expire(self.volumes_dir(), SystemTime::now()) {
            Ok(false) => {}
            Ok(true) => {
                self.standbys.note_changed_copies();
                self.delete_removed_volumes();
            }
            Err(error) => tracing::warn!(%error, "cannot remove expired snapshots; it is retried later"),
        }
    }

    /// Returns what a full disk has taken lately, for users.
    pub(crate) fn describe_given_up_points(&self) -> Option<String> {
        expiry::describe_given_up(self.volumes_dir())
    }
}
