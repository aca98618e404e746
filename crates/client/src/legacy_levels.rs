//! Keeps settings away from a cluster whose feature level is too low for them. Older controllers would ignore
//! the fields that they do not know, so the client has to check this before it sends a spec.

use crate::{Client, Error, Result, objects::list_request};
use wharf_cluster::{level::Level, routing::has_route_options};
use wharf_proto::{
    convert::convert_volume_spec,
    v1::{Controller, Kind, ServiceSpec, StackSpec, VolumeSpec, offered_mount::Meaning},
};

impl Client {
    /// Checks that the controllers know the settings of a stack. Older ones ignore unknown fields: a plugin's
    /// volume would become a directory, a volume would get no backups, and a job with a schedule would run at
    /// once.
    ///
    /// # Errors
    /// If they do not, or the request fails.
    pub async fn check_stack_level(&self, spec: &StackSpec) -> Result<()> {
        let mounts = spec.project.as_ref().map_or(&[][..], |project| &project.mounts);
        // Mounts for which the Compose file explicitly demands the files of the project.
        let needs_files = mounts.iter().any(|mount| mount.is_chosen && mount.meaning() == Meaning::Project);
        let for_files = needs_files.then_some(Level::PROJECT_FILES);
        let for_services = spec.services.values().filter_map(find_service_level).max();
        let for_volumes = spec.volumes.values().filter_map(find_volume_level).max();
        let highest_level = [for_files, for_services, for_volumes].into_iter().flatten().max();
        self.check_level(highest_level).await
    }

    /// Checks that the controllers know the settings of a volume.
    ///
    /// # Errors
    /// As [`Client::check_stack_level`].
    pub async fn check_volume_level(&self, spec: &VolumeSpec) -> Result<()> {
        self.check_level(find_volume_level(spec)).await
    }

    /// Checks that the controllers can give a run the settings of a service.
    ///
    /// # Errors
    /// As [`Client::check_stack_level`].
    pub async fn check_one_off_level(&self) -> Result<()> {
        self.check_level(Some(Level::ONE_OFFS)).await
    }

    /// Checks that the controllers give a one-off the image that it asks for. Older ones would ignore it.
    ///
    /// # Errors
    /// As [`Client::check_stack_level`].
    pub async fn check_one_off_image_level(&self) -> Result<()> {
        self.check_level(Some(Level::ONE_OFF_IMAGES)).await
    }

    /// Checks that the controllers know the default backups of volumes.
    ///
    /// # Errors
    /// As [`Client::check_stack_level`].
    pub async fn check_default_backup_level(&self) -> Result<()> {
        self.check_level(Some(Level::DEFAULT_BACKUPS)).await
    }

    /// Checks that the controllers can restart several services of a stack in one release.
    pub(crate) async fn check_stack_restart_level(&self, stack: &str) -> Result<()> {
        let needed = Level::STACK_RESTARTS;
        let Some(level) = self.find_level_below(needed).await? else { return Ok(()) };
        Err(Error::failed(format!(
            "the restart of several services of {stack} needs feature level {needed}, and the cluster has level \
             {level}: finish its upgrade, or restart one service at a time"
        )))
    }

    /// Checks that the controllers can replace containers without their files. Older ones would keep them.
    ///
    /// # Errors
    /// As [`Client::check_stack_level`].
    pub async fn check_recreation_level(&self) -> Result<()> {
        let needed = Level::RECREATIONS;
        let Some(level) = self.find_level_below(needed).await? else { return Ok(()) };
        Err(Error::failed(format!(
            "--force-recreate needs feature level {needed}, and the cluster has level {level}: finish its \
             upgrade, or restart the services, which keeps their files"
        )))
    }

    /// Returns the cluster's feature level if it is below `needed`.
    async fn find_level_below(&self, needed: Level) -> Result<Option<u32>> {
        let controllers: Vec<Controller> = self.list(&list_request(Kind::Controller)).await?;
        let level = controllers.iter().map(|controller| controller.cluster_level).max();
        Ok(level.filter(|level| *level < needed.0.into()))
    }

    /// Fails if the cluster's feature level is below `needed`. `None` means that every level suffices.
    async fn check_level(&self, needed: Option<Level>) -> Result<()> {
        let Some(needed) = needed else { return Ok(()) };
        let Some(level) = self.find_level_below(needed).await? else { return Ok(()) };
        let settings = if needed == Level::DISPOSABLE_PATHS {
            "the paths of x-wharf-disposable, www and passwords of routes, and the settings of nightly backups"
        } else if needed == Level::EIGHTH {
            "pre_start and wharf run --service"
        } else if needed == Level::SEVENTH {
            "x-wharf-allow, x-wharf-standby and backups without a repository"
        } else if needed == Level::FIFTH {
            "size limits, volume plugins, backups and schedules"
        } else {
            "autoscaling, canaries, priorities, affinities, files of projects, image updates, suspended schedules and options of snapshots"
        };
        Err(Error::failed(format!(
            "{settings} need feature level {needed}, and the cluster has level {level}: upgrade every controller first"
        )))
    }
}

/// Returns the feature level that a service needs, if older controllers would ignore a part of it.
fn find_service_level(spec: &ServiceSpec) -> Option<Level> {
    let container = spec.template.as_ref().and_then(|template| template.container.as_ref());
    if container.is_some_and(|container| !container.disposable_paths.is_empty()) {
        return Some(Level::DISPOSABLE_PATHS);
    }
    let mut labels = spec.labels.iter().chain(container.into_iter().flat_map(|container| &container.labels));
    if labels.any(|(name, value)| has_route_options(name, value)) {
        return Some(Level::ROUTE_OPTIONS);
    }
    if container
        .and_then(|container| container.hooks.as_ref())
        .is_some_and(|hooks| !hooks.pre_start.is_empty())
    {
        return Some(Level::PRE_START);
    }
    if !spec.allowed_sources.is_empty() {
        return Some(Level::SEVENTH);
    }
    let placement = spec.template.as_ref().and_then(|template| template.placement.as_ref());
    if placement.is_some_and(|placement| placement.priority != 0 || !placement.affinities.is_empty()) {
        return Some(Level::SIXTH);
    }
    let devices = container.and_then(|container| container.devices.as_ref());
    let has_shares = devices.is_some_and(|devices| devices.requests.iter().any(|request| request.share > 0));
    let changes_by_itself = spec.scale.is_some() || spec.image_policy.is_some();
    let has_canary_or_parameters = spec.canary.is_some() || !spec.parameters.is_empty();
    if changes_by_itself || has_canary_or_parameters || has_shares {
        return Some(Level::SIXTH);
    }
    match &spec.schedule {
        Some(schedule) if schedule.suspended => Some(Level::SIXTH),
        Some(_) => Some(Level::FIFTH),
        None => container?.csi_driver.is_some().then_some(Level::FIFTH),
    }
}

/// Returns the feature level that a volume needs, if older controllers would ignore a part of it. Returns
/// `None` for invalid settings, which the controllers report.
fn find_volume_level(spec: &VolumeSpec) -> Option<Level> {
    let level = convert_volume_spec(spec.clone()).ok()?.level();
    (level >= Level::EXTENDED_VOLUME_SPECS).then_some(level)
}
