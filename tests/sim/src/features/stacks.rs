//! Generates stacks. A blueprint has the services of a project and their dependencies, which stay for a whole
//! run. The other settings of each service follow from a seed, which a change can replace.

mod guest;
mod objects;
mod settings;

use super::{Climate, release::Release};
use crate::{rng::Rng, workload::declare_volumes};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    BackupPolicy, Condition, CopyMode, Dependency, FileKind, ImagePolicy, NetworkSpec, Schedule, SourceSpec,
    StackSpec, TaskTemplate, VolumeSpec, ids::Millis,
};
use wharf_proto::v1;
use wharf_replicated::state::State;

/// Pattern of the branches that get a preview.
const PREVIEW_PATTERN: &str = "feature/*";

/// Part that a service has in its stack. A service depends only on those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// Server with a volume.
    Db,
    /// Server without data.
    Cache,
    /// Server in the namespaces of `cache`.
    Sidecar,
    /// Global service.
    Agent,
    /// Global job.
    Prepare,
    /// Job that runs once for each release.
    Migrate,
    /// Server with a route.
    Api,
    /// Second server with a route.
    Web,
    /// Job with a schedule.
    Cron,
    /// Command with a schedule in the container of `db`.
    Dump,
    /// Job with parameters.
    Queue,
}

/// All roles, each with the probability that a stack has it.
const ROLES: [(Role, f64); 11] = [
    (Role::Db, 0.8),
    (Role::Cache, 0.4),
    (Role::Sidecar, 0.2),
    (Role::Agent, 0.15),
    (Role::Prepare, 0.1),
    (Role::Migrate, 0.6),
    (Role::Api, 0.7),
    (Role::Web, 1.0),
    (Role::Cron, 0.4),
    (Role::Dump, 0.2),
    (Role::Queue, 0.35),
];

impl Role {
    /// Returns the name of the service.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Role::Db => "db",
            Role::Cache => "cache",
            Role::Sidecar => "sidecar",
            Role::Agent => "agent",
            Role::Prepare => "prepare",
            Role::Migrate => "migrate",
            Role::Api => "api",
            Role::Web => "web",
            Role::Cron => "cron",
            Role::Dump => "dump",
            Role::Queue => "queue",
        }
    }

    /// Returns whether the service runs the image of its project.
    #[must_use]
    pub fn has_releases(self) -> bool {
        self >= Role::Migrate && self != Role::Dump
    }

    fn is_job(self) -> bool {
        matches!(self, Role::Prepare | Role::Migrate) || self >= Role::Cron
    }

    /// Returns the service in whose container or namespaces this service runs.
    fn find_host(self) -> Option<Role> {
        match self {
            Role::Sidecar => Some(Role::Cache),
            Role::Dump => Some(Role::Db),
            _ => None,
        }
    }
}

/// Service of a blueprint.
#[derive(Clone, Debug)]
pub struct ServicePlan {
    /// Seed of its settings.
    pub seed: u64,
    /// Release that it runs, if its role has releases.
    pub release: Release,
    depends_on: BTreeMap<String, Dependency>,
    directories: Vec<objects::DirectoryUse>,
    /// Kinds of the stack's files that it mounts.
    files: Vec<FileKind>,
}

/// Settings that users have given up, so that all tasks get nodes. Each step includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Lift {
    Nothing,
    /// Reservations, placement rules, devices and ports.
    Demands,
    /// Mounts. Their data may have gone with its node, or be on several nodes.
    Data,
}

/// Content of a project at one time.
#[derive(Clone, Debug)]
pub struct Blueprint {
    /// Name of the project, and of its main stack.
    pub project: &'static str,
    /// Services of the project, by their role.
    pub services: BTreeMap<Role, ServicePlan>,
    /// Settings with which all services that have releases follow new images.
    pub image_policy: Option<ImagePolicy>,
    /// Settings of its source, if the stack follows a repository.
    pub source: Option<SourceSpec>,
    /// Value of a variable of all containers. Another value replaces all tasks.
    pub revision: u32,
    /// Version of its secret and its config. Another version replaces the tasks that mount them.
    pub file_version: u32,
    /// Settings for the backups of its volumes.
    pub backup: Option<BackupPolicy>,
    /// True if its only data is in the volumes of [`crate::scenario::copies`].
    pub is_guest: bool,
    pub(super) lift: Lift,
    network: NetworkSpec,
    climate: Climate,
}

impl Blueprint {
    /// Draws a project.
    pub fn draw(rng: &mut Rng, project: &'static str, climate: Climate) -> Self {
        let mut services = BTreeMap::new();
        let directory_share = rng.pick([0.0, 0.0, 0.0, 0.6]);
        for (role, probability) in ROLES {
            let has_host = role.find_host().is_none_or(|host| services.contains_key(&host));
            if rng.chance(probability) && has_host {
                let depends_on = draw_dependencies(rng, role, services.keys().copied());
                let directories = objects::draw_directories(rng, role, directory_share);
                let files = objects::draw_files(rng, role);
                let plan = ServicePlan {
                    seed: rng.range(0..=u64::MAX),
                    release: Release::default(),
                    depends_on,
                    directories,
                    files,
                };
                services.insert(role, plan);
            }
        }
        let delivery = rng.index(3);
        Blueprint {
            project,
            services,
            image_policy: (delivery == 0).then(|| draw_image_policy(rng, climate)),
            source: (delivery == 1).then(|| draw_source(rng, climate)),
            revision: 0,
            file_version: 1,
            backup: rng.chance(0.6).then(|| draw_backup(rng, climate)),
            is_guest: false,
            lift: Lift::Nothing,
            network: objects::draw_network(rng, project, climate),
            climate,
        }
    }

    /// Returns the pinned name of a release of the project's image.
    #[must_use]
    pub fn format_image_name(&self, release: Release) -> String {
        let keeps_tag = self.image_policy.as_ref().is_some_and(|policy| policy.follow == ImagePolicy::DIGEST);
        release.format_image_name(self.project, !keeps_tag)
    }

    /// Returns the spec of the main stack or of a preview.
    ///
    /// # Panics
    /// If the API would refuse the services.
    #[must_use]
    pub fn create_spec(&self, state: &State, stack: &str) -> StackSpec {
        let services = self
            .services
            .iter()
            .map(|(role, plan)| (role.name().to_owned(), settings::draw_service(self, stack, *role, plan)));
        let spec = StackSpec {
            name: stack.to_owned(),
            services: services.collect(),
            networks: BTreeMap::from([(format!("{stack}_default"), self.network.clone())]),
            ..StackSpec::default()
        };
        let mut spec = StackSpec::try_from(v1::StackSpec::from(&spec)).expect("generated services are valid");
        if self.is_guest {
            guest::use_host_volumes(&mut spec);
            self.add_files(&mut spec);
            return spec;
        }
        // A preview must not have the network file system of the main stack.
        if self.source.is_none() {
            spec.volumes = declare_volumes(stack);
        }
        let data = VolumeSpec { backup: self.backup.clone().map(Arc::new), ..VolumeSpec::default() };
        spec.volumes.extend(["data", "files"].map(|name| (format!("{stack}_{name}"), data.clone())));
        if self.lift >= Lift::Demands {
            spec.services.values_mut().for_each(|service| drop_demands(&mut service.template));
        }
        if self.lift == Lift::Data {
            spec.services.values_mut().for_each(|service| service.template.container.mounts.clear());
        } else {
            self.add_directories(state, &mut spec);
        }
        self.add_files(&mut spec);
        spec
    }
}

fn drop_demands(template: &mut TaskTemplate) {
    template.resources.reservations.memory = 0;
    template.placement.constraints.clear();
    template.placement.affinities.clear();
    template.placement.max_replicas_per_node = 0;
    template.container.devices.requests.clear();
    template.container.ports.clear();
}

fn draw_dependencies(
    rng: &mut Rng,
    role: Role,
    earlier: impl Iterator<Item = Role>,
) -> BTreeMap<String, Dependency> {
    let mut depends_on = BTreeMap::new();
    for other in earlier.filter(|other| *other < Role::Cron && role.find_host().is_none()) {
        if rng.chance(if matches!(other, Role::Migrate | Role::Api) { 0.7 } else { 0.45 }) {
            let of_server = rng.pick([Condition::Started, Condition::Healthy, Condition::Healthy]);
            let condition = if other.is_job() { Condition::Completed } else { of_server };
            let dependency = Dependency { condition, required: rng.chance(0.9), restart: rng.chance(0.1) };
            depends_on.insert(other.name().to_owned(), dependency);
        }
    }
    depends_on
}

fn draw_image_policy(rng: &mut Rng, climate: Climate) -> ImagePolicy {
    let (window, time_zone) = rng.pick([("", ""), ("", ""), ("*/2 * * * *", "UTC")]);
    ImagePolicy {
        follow: rng.pick([ImagePolicy::DIGEST, "^1"]).to_owned(),
        interval: Millis(climate.stretch(rng.pick([10, 20])) * 1_000),
        min_age: Millis(rng.pick([0, 0, 10_000])),
        window: window.to_owned(),
        time_zone: time_zone.to_owned(),
        report_only: rng.chance(0.1),
        ..ImagePolicy::default()
    }
}

fn draw_source(rng: &mut Rng, climate: Climate) -> SourceSpec {
    let (branch, tags) = rng.pick([("", ""), ("main", ""), ("", "^1")]);
    SourceSpec {
        branch: branch.to_owned(),
        tags: tags.to_owned(),
        // A plan that waits for a person is worth a message.
        needs_approval: climate != Climate::Healthy && rng.chance(0.2),
        timeout: Millis(if climate == Climate::Healthy { 600_000 } else { rng.pick([90_000, 120_000]) }),
        previews: rng.pick(["", PREVIEW_PATTERN, PREVIEW_PATTERN]).to_owned(),
        max_previews: rng.pick([1, 5]),
        ..SourceSpec::default()
    }
}

fn draw_backup(rng: &mut Rng, climate: Climate) -> BackupPolicy {
    let intervals = if climate == Climate::Healthy { [14_400, 21_600] } else { [30, 45] };
    let cron = format!("@every {}s", rng.pick(intervals));
    BackupPolicy {
        repository: "/backups".to_owned(),
        schedule: rng.chance(0.9).then(|| Schedule { cron, ..Schedule::default() }),
        programs: rng.pick([None, None, Some(CopyMode::Pause), Some(CopyMode::Run), Some(CopyMode::Stop)]),
        ..BackupPolicy::default()
    }
}
