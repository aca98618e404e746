//! `POST /containers/{id}/update` (`docker update`): changes limits and the restart policy, even while the
//! container runs. The container's node applies and stores the changes; the cluster keeps the settings from
//! the creation.

use std::sync::Arc;

use http::StatusCode;
use serde_json::json;
use wharf_proto::v1::{Lifecycle, UpdateContainer, interaction::What};

use super::{inspect, lookup, node_checks, request::HostConfig, spec};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    reply::{self, Reply},
};

pub(super) async fn update(engine: &Arc<Engine>, mut call: Call, name: &str) -> Reply {
    let changes: HostConfig = call.json().await?;
    node_checks::check_cpus(engine, &changes).await?;
    let container = lookup::find(engine, name).await?;
    container.require_standalone("update")?;
    // Only the node knows the settings that earlier updates have changed. If it cannot be reached, `live` is
    // `None`, but then the request to the node below fails as well.
    let live = inspect::read_live(engine, &container).await;
    let mut definition = inspect::current_definition(&container, live.as_ref());
    apply_changes(&mut definition.host_config, changes)?;
    let host = &definition.host_config;
    // The node also stores the changed settings in Docker's form, for `docker inspect` and the next update.
    let lifecycle = Lifecycle { request: definition.encode()?.into(), ..spec::convert_restart_policy(host)? };
    let request = UpdateContainer {
        resources: Some(spec::convert_scheduler_limits(host)?),
        kernel_settings: Some(spec::convert_kernel_settings(host)?),
        lifecycle: Some(lifecycle),
        ..UpdateContainer::default()
    };
    engine.act(&container.task.id, What::Update(request)).await?;
    engine.events.publish_container("update", &container, &[]);
    reply::json(StatusCode::OK, &json!({ "Warnings": [] }))
}

/// Applies the settings that the request contains. As in Docker, 0 means that a limit does not change.
fn apply_changes(host: &mut HostConfig, changes: HostConfig) -> Result<(), ApiError> {
    let numbers = [
        (&mut host.cpu_shares, changes.cpu_shares),
        (&mut host.memory, changes.memory),
        (&mut host.nano_cpus, changes.nano_cpus),
        (&mut host.cpu_period, changes.cpu_period),
        (&mut host.cpu_quota, changes.cpu_quota),
        (&mut host.cpu_realtime_period, changes.cpu_realtime_period),
        (&mut host.cpu_realtime_runtime, changes.cpu_realtime_runtime),
        (&mut host.memory_reservation, changes.memory_reservation),
        (&mut host.memory_swap, changes.memory_swap),
    ];
    for (current, new) in numbers {
        if new != 0 {
            *current = new;
        }
    }
    if !changes.cpuset_cpus.is_empty() {
        host.cpuset_cpus = changes.cpuset_cpus;
    }
    if changes.pids_limit.is_some() {
        host.pids_limit = changes.pids_limit;
    }
    if changes.blkio_weight != 0 || !changes.cpuset_mems.is_empty() {
        return Err(ApiError::invalid(
            "BlkioWeight and CpusetMems of a container cannot be changed in Wharf",
        ));
    }
    if !changes.restart_policy.name.is_empty() {
        if host.auto_remove && changes.restart_policy.name != "no" {
            return Err(ApiError::conflict(
                "Restart policy cannot be updated because AutoRemove is enabled for the container",
            ));
        }
        host.restart_policy = changes.restart_policy;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn absent_settings_do_not_change() {
        let read = |text: &str| crate::json::parse::<HostConfig>(text.as_bytes()).unwrap();
        let mut host = read(r#"{"Memory":100,"CpuShares":5,"RestartPolicy":{"Name":"always"}}"#);
        apply_changes(&mut host, read(r#"{"Memory":200,"CpuShares":0,"PidsLimit":9}"#)).unwrap();
        assert_eq!((host.memory, host.cpu_shares, host.pids_limit), (200, 5, Some(9)));
        assert_eq!(host.restart_policy.name, "always");
        apply_changes(&mut host, read(r#"{"RestartPolicy":{"Name":"on-failure","MaximumRetryCount":2}}"#))
            .unwrap();
        assert_eq!(
            (host.restart_policy.name.as_str(), host.restart_policy.maximum_retry_count),
            ("on-failure", 2)
        );
        host.auto_remove = true;
        assert!(apply_changes(&mut host, read(r#"{"RestartPolicy":{"Name":"always"}}"#)).is_err());
    }
}
