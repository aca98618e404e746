//! Builders of service specs.

use wharf_model::{
    FailureAction, Mode, Mount, MountKind, Order, Port, RestartCondition, RestartPolicy, ServiceSpec,
    UpdateConfig, ids::Millis,
};

/// Returns a replicated service whose tasks restart without delay and are updated one by one without
/// monitoring.
pub fn replicated(image: &str, replicas: u32) -> ServiceSpec {
    let mut spec = ServiceSpec { mode: Mode::Replicated { replicas }, ..ServiceSpec::default() };
    spec.template.container.image = image.to_owned();
    spec.template.restart = restart_policy(RestartCondition::Any, 0, None);
    spec.update = UpdateConfig { monitor: Millis(0), ..UpdateConfig::default() };
    spec.rollback = UpdateConfig { monitor: Millis(0), ..UpdateConfig::default() };
    spec
}

pub fn global(image: &str) -> ServiceSpec {
    ServiceSpec { mode: Mode::Global, ..replicated(image, 0) }
}

/// Returns a job that runs up to `concurrent` tasks at the same time, or all if it is 0.
pub fn job(image: &str, completions: u32, concurrent: u32) -> ServiceSpec {
    ServiceSpec { mode: Mode::ReplicatedJob { completions, concurrent }, ..replicated(image, 0) }
}

/// Returns a restart policy with a delay in milliseconds. `None` allows any number of restarts.
pub fn restart_policy(condition: RestartCondition, delay: u64, max_attempts: Option<u32>) -> RestartPolicy {
    RestartPolicy { condition, delay: Millis(delay), max_attempts, window: Millis(0) }
}

/// Returns the spec after `change`.
pub fn modify(mut spec: ServiceSpec, change: impl FnOnce(&mut ServiceSpec)) -> ServiceSpec {
    change(&mut spec);
    spec
}

/// Returns the spec with one mount, the writable volume `shop_data`.
pub fn with_volume(spec: ServiceSpec) -> ServiceSpec {
    modify(spec, |spec| spec.template.container.mounts = vec![volume_mount("shop_data")])
}

/// Returns settings of an update that monitors each new task for five seconds.
pub fn update_config(parallelism: u32, order: Order, failure_action: FailureAction) -> UpdateConfig {
    UpdateConfig { parallelism, order, failure_action, monitor: Millis(5_000), ..UpdateConfig::default() }
}

/// Returns a writable mount of a named volume.
pub fn volume_mount(name: &str) -> Mount {
    let kind = MountKind::Volume { name: Some(name.to_owned()), nocopy: false, subpath: None };
    Mount { kind, target: "/data".to_owned(), read_only: false }
}

/// Returns port 80 of a task, published on its node.
pub fn host_port(published: u16) -> Port {
    Port { target: 80, published: Some(published), ..Port::default() }
}
