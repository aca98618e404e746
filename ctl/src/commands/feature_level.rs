//! Checks that the controllers know the settings of a request. Older ones ignore unknown fields: a plugin's volume would become
//! a directory, a volume would get no backups, and a job with a schedule would run at once.

use crate::{
    client::{Client, into_controllers, list_request},
    failure::{Failure, Result},
};
use wharf_cluster::{level::Level, model::LOCAL_DRIVER};
use wharf_proto::v1::{Kind, StackSpec, VolumeSpec};

pub(super) async fn check_stack(client: &Client, spec: &StackSpec) -> Result<()> {
    let has_schedule = spec.services.values().any(|service| service.schedule.is_some());
    let mut containers =
        spec.services.values().filter_map(|service| service.template.as_ref()?.container.as_ref());
    if has_schedule
        || containers.any(|container| container.csi_driver.is_some())
        || spec.volumes.values().any(needs_fifth_level)
    {
        check_level(client).await
    } else {
        Ok(())
    }
}

pub(super) async fn check_volume(client: &Client, spec: &VolumeSpec) -> Result<()> {
    if needs_fifth_level(spec) { check_level(client).await } else { Ok(()) }
}

fn needs_fifth_level(spec: &VolumeSpec) -> bool {
    spec.backup.is_some() || !matches!(spec.driver.as_str(), "" | LOCAL_DRIVER)
}

async fn check_level(client: &Client) -> Result<()> {
    let controllers = into_controllers(client.get(&list_request(Kind::Controller)).await?);
    match controllers.iter().map(|controller| controller.cluster_level).max() {
        Some(level) if level < Level::FIFTH.0.into() => Err(Failure::failed(format!(
            "volume plugins, backups and schedules need feature level {}, and the cluster has level {level}: upgrade \
             every controller first",
            Level::FIFTH
        ))),
        _ => Ok(()),
    }
}
