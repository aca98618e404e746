//! Draws the settings of one service.

use super::{Blueprint, Role, ServicePlan};
use crate::{features::Climate, program::JOB_COMMAND, rng::Rng, workload::SHARED_VOLUME};
use wharf_model::{
    Affinity, Canary, ContainerSpec, DeviceRequest, Distance, EndpointMode, FailureAction, HealthCheck,
    HealthTest, Mode, Mount, MountKind, NetworkMode, NetworkUse, Order, Overlap, Placement, Platform, Port,
    PortMode, PortRange, Preference, Protocol, Reservation, RestartCondition, RestartOrigin, RestartPolicy,
    ScalePolicy, Schedule, ServiceSpec, Strategy, Submounts, UpdateConfig, ids::Millis,
};
use wharf_routes::labels::ROUTE_LABEL;

/// Service whose settings are drawn.
struct Draft<'a> {
    blueprint: &'a Blueprint,
    stack: &'a str,
    role: Role,
    rng: Rng,
}

/// Returns the settings of a service, which depend only on the arguments.
pub(super) fn draw_service(
    blueprint: &Blueprint,
    stack: &str,
    role: Role,
    plan: &ServicePlan,
) -> ServiceSpec {
    let mut draft = Draft { blueprint, stack, role, rng: Rng::new(plan.seed) };
    let mut spec = ServiceSpec {
        mode: draft.draw_mode(),
        depends_on: plan.depends_on.clone(),
        ..ServiceSpec::default()
    };
    let verb = if role.is_job() { JOB_COMMAND } else { "serve" };
    let container = &mut spec.template.container;
    container.command = Some(vec![verb.to_owned(), role.name().to_owned()]);
    container.environment.insert("REVISION".to_owned(), blueprint.revision.to_string());
    if role == Role::Dump {
        // The labels of ofelia declare such jobs.
        container.exec_in = Some(Role::Db.name().to_owned());
        spec.declared_by.clone_from(&container.exec_in);
        spec.template.restart.condition = RestartCondition::None;
        spec.schedule = Some(draft.draw_schedule());
        return spec;
    }
    if role.has_releases() {
        container.image = blueprint.format_image_name(plan.release);
        spec.image_policy = blueprint.image_policy.clone().map(Box::new);
    } else {
        container.image = format!("registry.test/{}:1", role.name());
    }
    draft.fill_container(container);
    spec.template.restart = draft.draw_restart_policy();
    // Such a service may stay down anyway.
    if !role.is_job()
        && spec.template.restart.condition == RestartCondition::OnFailure
        && spec.template.restart.window.is_zero()
    {
        spec.template.restart = RestartPolicy::without_key();
        spec.restart_origin = RestartOrigin::Default;
    }
    spec.template.resources.reservations = draft.draw_reservation();
    spec.template.placement = draft.draw_placement(spec.mode);
    spec.update = draft.draw_update();
    // Most files have no `failure_action`.
    spec.rollback_hints.is_default =
        spec.update.failure_action == FailureAction::Pause && spec.update.parallelism > 0;
    spec.rollback_hints.is_built = role.has_releases();
    spec.rollback = draft.draw_update();
    if spec.rollback.failure_action == FailureAction::Rollback {
        spec.rollback.failure_action = FailureAction::Pause;
    }
    match role {
        Role::Cron => spec.schedule = Some(draft.draw_schedule()),
        Role::Queue => drop(spec.parameters.insert("FILE".to_owned())),
        _ if role.is_job() => {}
        _ => draft.fill_server(&mut spec),
    }
    spec
}

impl Draft<'_> {
    /// Returns true with this probability, but never in a healthy cluster. Such settings can keep a service
    /// from running.
    fn risks(&mut self, probability: f64) -> bool {
        self.rng.chance(probability) && self.blueprint.climate != Climate::Healthy
    }

    fn has(&self, role: Role) -> bool {
        self.blueprint.services.contains_key(&role)
    }

    fn draw_mode(&mut self) -> Mode {
        match self.role {
            Role::Db | Role::Cache | Role::Sidecar => Mode::Replicated { replicas: 1 },
            Role::Api | Role::Web => Mode::Replicated { replicas: self.rng.pick([1, 2, 2, 3]) },
            Role::Agent => Mode::Global,
            Role::Prepare => Mode::GlobalJob,
            Role::Migrate | Role::Dump => Mode::ReplicatedJob { completions: 1, concurrent: 1 },
            Role::Cron | Role::Queue => Mode::ReplicatedJob {
                completions: self.rng.pick([1, 1, 3]),
                concurrent: self.rng.pick([0, 1]),
            },
        }
    }

    fn fill_container(&mut self, container: &mut ContainerSpec) {
        if self.role == Role::Sidecar {
            let host = Some(Role::Cache.name().to_owned());
            let namespaces = &mut container.shared_namespaces;
            *[&mut namespaces.network, &mut namespaces.ipc, &mut namespaces.pid][self.rng.index(3)] = host;
            return;
        }
        if self.role == Role::Agent && self.rng.chance(0.3) {
            container.network_mode = NetworkMode::Host;
        } else {
            container.networks.insert(format!("{}_default", self.stack), NetworkUse::default());
        }
        container.stop_grace_period = Millis(self.rng.pick([0, 10_000]));
        container.runtime = self.rng.chance(0.05).then(|| "wharf".to_owned());
        if matches!(self.role, Role::Api | Role::Queue) && self.risks(0.1) {
            let whole = DeviceRequest::Any { kind: "gpu".to_owned(), count: Some(1) };
            container.devices.requests.push(if self.rng.chance(0.5) { whole.with_share(500) } else { whole });
        }
        container.mounts.extend(self.draw_mount());
        if !container.mounts.is_empty() && !self.role.is_job() && self.rng.chance(0.5) {
            container.labels.insert("wharf.backup.before".to_owned(), "dump".to_owned());
        }
        if matches!(self.role, Role::Api | Role::Web) {
            let route = format!("http://{}.{}.test:80", self.role.name(), self.blueprint.project);
            container.labels.insert(ROUTE_LABEL.to_owned(), route);
        }
        if !self.role.is_job() && self.rng.chance(0.3) {
            container.healthcheck = Some(HealthCheck {
                test: HealthTest::Shell("true".to_owned()),
                interval: Millis(1_000),
                timeout: Millis(1_000),
                retries: 3,
                start_period: Millis(self.rng.pick([0, 10_000])),
                start_interval: Millis(1_000),
            });
        }
        if self.role == Role::Web && self.risks(0.1) {
            container.ports.push(self.draw_port());
        }
    }

    fn draw_port(&mut self) -> Port {
        let published = self.rng.pick([None, Some(8000 + u16::from(self.blueprint.project.as_bytes()[0]))]);
        let mode = self.rng.pick([PortMode::Host, PortMode::Ingress]);
        let has_range = published.is_none() && self.rng.chance(0.5);
        Port {
            target: 80,
            published,
            host_ip: (mode == PortMode::Host && self.rng.chance(0.5)).then(|| "127.0.0.1".to_owned()),
            protocol: self.rng.pick([Protocol::Tcp, Protocol::Udp]),
            mode,
            published_range: has_range.then_some(PortRange { first: 9_000, last: 9_009 }),
        }
    }

    fn draw_mount(&mut self) -> Option<Mount> {
        let stack = self.stack;
        let volume =
            |name| MountKind::Volume { name: Some(format!("{stack}_{name}")), nocopy: false, subpath: None };
        let kind = match (self.role, self.rng.index(10)) {
            (Role::Db, 0..=7) => volume("data"),
            (Role::Db, 8) | (Role::Web, 0) => MountKind::Bind {
                source: format!("/srv/{stack}/{}", self.role.name()),
                create_host_path: true,
                propagation: None,
                submounts: Submounts::Included,
            },
            (Role::Api | Role::Cron, 0) => volume("files"),
            (Role::Api | Role::Web, 1) if self.blueprint.source.is_none() => volume(SHARED_VOLUME),
            _ => return None,
        };
        Some(Mount {
            kind,
            target: "/data".to_owned(),
            read_only: self.role != Role::Db && self.rng.chance(0.3),
        })
    }

    fn draw_restart_policy(&mut self) -> RestartPolicy {
        let is_limited = self.risks(0.1);
        let condition = if self.role.is_job() || is_limited {
            self.rng.pick([RestartCondition::None, RestartCondition::OnFailure])
        } else {
            RestartCondition::Any
        };
        RestartPolicy {
            condition,
            delay: Millis(self.rng.pick([1_000, 5_000])),
            max_attempts: (self.role.is_job() || is_limited).then_some(2),
            window: Millis(if is_limited { self.rng.pick([0, 60_000]) } else { 0 }),
        }
    }

    fn draw_reservation(&mut self) -> Reservation {
        let unit = if self.blueprint.climate == Climate::Crowded { 100 } else { 1 };
        Reservation {
            nano_cpus: self.rng.pick([0, 0, 10_000_000]),
            memory: unit * self.rng.pick([0, 1, 2, 4]),
        }
    }

    fn draw_placement(&mut self, mode: Mode) -> Placement {
        let mut placement = Placement::default();
        // The tasks of a sidecar have the node of their host.
        if self.role == Role::Sidecar {
            return placement;
        }
        if self.risks(0.1) {
            let constraint = self.rng.pick(["node.labels.zone==a", "node.hostname!=node-0"]);
            placement.constraints.extend(constraint.parse());
        }
        if self.rng.chance(0.15) {
            let key = self.rng.pick(["node.labels.zone", "node.hostname"]);
            placement.preferences.extend(key.parse().map(|spread| Preference { spread }));
        }
        if self.rng.chance(0.1) {
            placement.platforms.push(Platform { os: "linux".to_owned(), architecture: "amd64".to_owned() });
        }
        placement.max_replicas_per_node = u32::from(self.risks(0.1));
        placement.strategy = self.rng.pick([Strategy::Spread, Strategy::Spread, Strategy::Binpack]);
        placement.priority = self.rng.pick([-5, 0, 0, 0, 5, 10]);
        let neighbour = self.rng.pick([Role::Db, Role::Cache, Role::Cache, Role::Api]);
        let probability = if self.blueprint.climate == Climate::Crowded { 0.6 } else { 0.3 };
        if !mode.is_global() && neighbour < self.role && self.has(neighbour) && self.rng.chance(probability) {
            let distance = self.rng.pick([Distance::Near, Distance::Near, Distance::Far]);
            let name = if self.rng.chance(0.2) {
                format!("{}/{}", self.stack, neighbour.name())
            } else {
                neighbour.name().to_owned()
            };
            placement.affinities.push(Affinity::new(distance, &name, self.risks(0.7)));
        }
        placement
    }

    fn draw_update(&mut self) -> UpdateConfig {
        let actions =
            [FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback, FailureAction::Rollback];
        let mut update = UpdateConfig {
            parallelism: self.rng.pick([0, 1, 2]),
            delay: Millis(self.rng.pick([0, 0, 1_000])),
            failure_action: self.rng.pick(actions),
            max_failure_ppm: self.rng.pick([0, 0, 0, 400_000]),
            order: self.rng.pick([Order::StopFirst, Order::StartFirst]),
            ..UpdateConfig::default()
        };
        if self.rng.chance(0.5) {
            update.choose_monitor(Millis(self.rng.pick([1_000, 5_000, 9_000])));
        }
        update
    }

    fn draw_schedule(&mut self) -> Schedule {
        let seconds = match self.blueprint.climate {
            Climate::Healthy => self.rng.pick([300, 3_600, 3_600, 7_200]),
            Climate::Troubled | Climate::Crowded => self.rng.pick([40, 60]),
        };
        Schedule {
            cron: format!("@every {seconds}s"),
            time_zone: self.rng.pick(["", "UTC"]).to_owned(),
            overlap: self.rng.pick([Overlap::Skip, Overlap::Wait, Overlap::Replace]),
            start_deadline: self.risks(0.2).then_some(Millis(10_000)),
            suspended: self.rng.chance(0.05),
        }
    }

    fn fill_server(&mut self, spec: &mut ServiceSpec) {
        let has_route = matches!(self.role, Role::Api | Role::Web);
        spec.endpoint_mode = if spec.template.container.ports.is_empty() {
            self.rng.pick([EndpointMode::Vip, EndpointMode::Vip, EndpointMode::Dnsrr])
        } else {
            EndpointMode::Vip
        };
        // Files for Swarm have their routes in `deploy.labels`.
        if self.rng.chance(0.2) {
            spec.labels.extend(spec.template.container.labels.remove_entry(ROUTE_LABEL));
        }
        spec.local_traffic = !spec.template.container.ports.is_empty() && self.rng.chance(0.5);
        spec.near_traffic = has_route && !spec.local_traffic;
        let is_host = self.role == Role::Cache && self.has(Role::Sidecar);
        if self.rng.chance(0.55) && !is_host {
            let target = self.rng.index(3);
            let max = if has_route { self.rng.pick([1, 3]) } else { 1 };
            let choose = |position, amount| if max > 1 && target == position { amount } else { 0 };
            spec.scale = Some(Box::new(ScalePolicy {
                min: self.rng.pick([0, 0, 0, 1]),
                max,
                nano_cpus: choose(0, 100_000_000),
                memory: choose(1, 1_000),
                milli_requests: choose(2, 10_000),
                cooldown: Millis(self.blueprint.climate.stretch(self.rng.pick([5, 10])) * 1_000),
                ..ScalePolicy::default()
            }));
            if spec.check_scale().is_err() {
                spec.scale = None;
            }
        }
        let canary = Canary {
            share: self.rng.pick([10, 50]),
            blue_green: self.rng.chance(0.2),
            duration: Millis(self.rng.pick([5_000, 15_000])),
            min_requests: self.rng.pick([0, 10, 10]),
            auto_promote: self.rng.chance(0.7),
        };
        spec.canary =
            Some(canary).filter(|canary| has_route && self.rng.chance(0.4) && canary.check(spec).is_ok());
    }
}
