//! Keeps requests away from controllers that would ignore a part of them, as they do with unknown fields.

use crate::{Client, Error, Result, objects::list_request};
use wharf_model::level::Level;
use wharf_proto::v1::{Controller, Kind, StackSpec};

/// Returns the error for controllers from before the previous release.
pub(crate) fn refuse_old_controllers() -> Error {
    Error::failed(format!(
        "the controllers are too old for this client, which needs feature level {} or higher: use the client \
         of their version, or upgrade them (docs/upgrading.md)",
        Level::PREVIOUS
    ))
}

impl Client {
    /// Checks that the controllers know the settings of a stack. Those of the previous release know all.
    ///
    /// # Errors
    /// As [`Client::check_controllers`].
    pub async fn check_stack_level(&self, _spec: &StackSpec) -> Result<()> {
        self.check_controllers().await
    }

    /// Checks that no controller is older than the previous release.
    ///
    /// # Errors
    /// If one is, or the request fails.
    pub async fn check_controllers(&self) -> Result<()> {
        let controllers: Vec<Controller> = self.list(&list_request(Kind::Controller)).await?;
        // The level of a controller that has not reported is 0.
        let is_old =
            |controller: &Controller| controller.level != 0 && !Level::is_compatible(controller.level);
        if controllers.iter().any(is_old) { Err(refuse_old_controllers()) } else { Ok(()) }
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
    /// If they cannot, or the request fails.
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
}
