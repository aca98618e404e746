//! Draws the objects that the services of a stack share: directories of the project, secrets, configs and the
//! network.

use super::{Blueprint, Role};
use crate::{features::Climate, rng::Rng};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    FileKind, FileSpec, FileUse, Mount, MountKind, NetworkDriver, NetworkSpec, StackSpec, VolumeSpec,
};
use wharf_replicated::{
    directories::{PathUse, arrange},
    state::State,
};

/// Writable path of the project that a service mounts.
#[derive(Clone, Copy, Debug)]
pub(super) struct DirectoryUse {
    source: &'static str,
    /// True if the Compose file shows that the service writes there.
    has_sign: bool,
}

/// Draws the paths of a service. It mounts each path that suits its role with this probability.
pub(super) fn draw_directories(rng: &mut Rng, role: Role, probability: f64) -> Vec<DirectoryUse> {
    let sources: &[&'static str] = match role {
        Role::Api | Role::Web | Role::Queue => &["./uploads", "./sessions"],
        Role::Agent => &["./positions"],
        _ => &[],
    };
    let draw = |source: &&'static str| {
        rng.chance(probability).then(|| DirectoryUse { source, has_sign: rng.chance(0.3) })
    };
    sources.iter().filter_map(draw).collect()
}

/// Draws the kinds of files that a service mounts.
pub(super) fn draw_files(rng: &mut Rng, role: Role) -> Vec<FileKind> {
    let mut kinds = Vec::new();
    for kind in [FileKind::Secret, FileKind::Config] {
        if role != Role::Dump && rng.chance(0.2) {
            kinds.push(kind);
        }
    }
    kinds
}

pub(super) fn draw_network(rng: &mut Rng, project: &str, climate: Climate) -> NetworkSpec {
    // Old stacks still have bridge networks, which cut them apart.
    let is_bridge = rng.chance(0.05) && climate != Climate::Healthy;
    let driver = if is_bridge { NetworkDriver::Bridge } else { NetworkDriver::Overlay };
    let subnet = format!("172.30.{}.0/24", project.as_bytes()[0]).parse().ok();
    NetworkSpec {
        driver,
        internal: rng.chance(0.1),
        attachable: rng.chance(0.1),
        ipv6: rng.chance(0.1),
        encrypted: driver == NetworkDriver::Overlay && rng.chance(0.1),
        subnet: if rng.chance(0.1) { subnet } else { None },
        mtu: rng.chance(0.1).then_some(1_300),
        ..NetworkSpec::default()
    }
}

impl Blueprint {
    /// Declares the volumes of the project's paths, and mounts them in their services.
    pub(super) fn add_directories(&self, state: &State, spec: &mut StackSpec) {
        let uses = Vec::from_iter(self.services.iter().flat_map(|(role, plan)| {
            plan.directories.iter().map(|directory| PathUse {
                service: role.name(),
                source: directory.source,
                is_writable: true,
                is_global: *role == Role::Agent,
                has_sign: directory.has_sign,
                ..PathUse::default()
            })
        }));
        let arrangement = arrange(state, &spec.name, &uses);
        for (name, directory) in arrangement.list_volumes() {
            let volume = VolumeSpec { directory: Some(Arc::new(directory.clone())), ..VolumeSpec::default() };
            spec.volumes.insert(name.to_owned(), volume);
        }
        for used in &uses {
            let Some((service, mount)) =
                spec.services.get_mut(used.service).zip(arrangement.find_mount(used.source))
            else {
                continue;
            };
            let target = used.source.trim_start_matches('.').to_owned();
            service.template.container.mounts.push(Mount {
                kind: MountKind::Directory(mount),
                target,
                read_only: false,
            });
            service.canary = service.canary.filter(|canary| canary.check(service).is_ok());
        }
    }

    /// Declares a secret and a config if services mount them. A rollback needs their earlier versions.
    pub(super) fn add_files(&self, spec: &mut StackSpec) {
        let version = self.file_version.to_string();
        for (role, plan) in &self.services {
            for kind in &plan.files {
                let name = format!("{}_{kind}", spec.name);
                let file = FileSpec {
                    labels: BTreeMap::new(),
                    external: false,
                    version: version.clone(),
                    data: Some(version.clone().into_bytes().into()),
                    size: version.len() as u64,
                };
                match kind {
                    FileKind::Secret => spec.secrets.insert(name.clone(), file),
                    FileKind::Config => spec.configs.insert(name.clone(), file),
                };
                let Some(service) = spec.services.get_mut(role.name()) else { continue };
                service.template.container.files.push(FileUse {
                    kind: *kind,
                    source: name,
                    version: version.clone(),
                    target: format!("/run/{kind}"),
                    uid: 0,
                    gid: 0,
                    mode: 0o444,
                });
            }
        }
    }
}
