//! Isolates previews. A preview is the stack that a Git source deploys for a branch. It runs the same Compose
//! file as the main stack, but must get none of the main stack's requests, names, capacity or data.
//!
//! A preview has no role in another stack, so the ordinary access checks refuse what reaches beyond it. This
//! file rewrites the spec so that it passes these checks: it gets its own host names, ports and networks. The
//! file also refuses what the checks would allow although it endangers the main stack, such as writing to the
//! same path.

use crate::{
    access::{Subject, is_permitted},
    docker_socket::{is_cluster_socket, is_docker_socket},
    error::Obstacle,
    model::{
        MAX_PRIORITY, MountKind, NetworkSpec, PREVIEW_MARK, Reservation, RestartCondition, ServiceSpec,
        StackSpec, find_preview_label, name_host_prefix,
    },
    state::{State, route_labels::list_routers},
};
use std::{collections::BTreeSet, path::Path};
use wharf_routes::labels::{Labels, ROUTE_LABEL, Router, is_traefik_label};

/// Longest name of a preview, in bytes, unless its source has a long name.
const USUAL_STACK_NAME: usize = 40;
/// Longest name of any preview. The names of its secrets and configs add an underscore and a hash, and have
/// at most 63 bytes.
const MAX_STACK_NAME: usize = 54;
/// Bytes for the name of a branch that also a source with a long name gives.
const MIN_LABEL_LENGTH: usize = 12;
/// Longest name of a source that leaves some bytes for the name of a branch.
pub(super) const MAX_NAME_WITH_PREVIEWS: usize = 40;

/// Returns the name of a branch's stack, and the name that it gets if a similar branch has the first. The
/// names lead to the volumes of earlier previews, so they must stay the same in later versions.
pub(super) fn name_preview(source: &str, branch: &str) -> [String; 2] {
    let words = branch.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let label = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    let prefix = format!("{source}{PREVIEW_MARK}");
    let length = USUAL_STACK_NAME.saturating_sub(prefix.len()).max(MIN_LABEL_LENGTH);
    let length = length.min(MAX_STACK_NAME.saturating_sub(prefix.len()));
    // FNV-1a keeps similar branches apart.
    let hash =
        branch.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let hash = format!("{hash:08x}");
    let kept = length.saturating_sub(8);
    let unique = format!("{prefix}{label:.kept$}{hash:.length$}");
    let fits = !label.is_empty() && label.len() <= length;
    [if fits { format!("{prefix}{label}") } else { unique.clone() }, unique]
}

/// Gives the stack of a branch host names and ports of its own, the lowest priority, and no backups or
/// standbys.
///
/// # Errors
/// If it would share data or requests with other stacks by accident, or take a name that they may need.
pub fn adapt_for_preview(source: &str, spec: &mut StackSpec) -> Result<(), Obstacle> {
    let StackSpec { name: stack, services, volumes, secrets, configs, .. } = spec;
    let Some(label) = find_preview_label(source, stack) else { return Ok(()) };
    let is_own = |name: &str| name.contains(stack.as_str());
    let refuse = |what: String| {
        Obstacle(format!(
            "{what}, which a preview must not share with other stacks; put ${{COMPOSE_PROJECT_NAME}} into its name"
        ))
    };
    let files = secrets.iter().chain(configs.iter()).map(|(name, file)| (name, file.external));
    let mut objects = volumes.iter().map(|(name, volume)| (name, volume.external)).chain(files);
    if let Some((name, _)) = objects.find(|(name, is_external)| !is_external && !is_own(name)) {
        return Err(refuse(format!("the stack declares {name}")));
    }
    // A permit with a star that was meant for the main stack would let the same file write to the same data.
    for (name, volume) in volumes.iter_mut() {
        volume.backup = None;
        // Without the standby's file system, a size limit would need quotas on the node's disk.
        if volume.size_limit().is_none() {
            volume.standby = None;
        }
        let device = volume.options.get("device").filter(|device| *device != "tmpfs");
        if let Some(device) = device.filter(|device| !is_own(device)) {
            return Err(refuse(format!("volume {name} is stored in {device}")));
        }
    }
    for (name, service) in services {
        let template = &mut service.template;
        for mount in &template.container.mounts {
            match &mount.kind {
                MountKind::Volume { name: Some(volume), .. }
                    if !is_own(volume) && !volumes.contains_key(volume) =>
                {
                    return Err(refuse(format!("service {name} mounts volume {volume}")));
                }
                MountKind::Bind { source: path, .. }
                    if is_docker_socket(Path::new(path)) || is_cluster_socket(Path::new(path)) =>
                {
                    return Err(Obstacle(format!(
                        "service {name} mounts {path}, and a preview must not reach other stacks through Docker's socket; remove \
                         the mount or the service from this branch"
                    )));
                }
                MountKind::Bind { source: path, .. } if !mount.read_only && !is_own(path) => {
                    return Err(refuse(format!("service {name} can write to {path}")));
                }
                _ => {}
            }
        }
        for port in &mut template.container.ports {
            port.published = None;
            port.published_range = None;
        }
        template.placement.priority = -MAX_PRIORITY;
        // No priority preempts a task that would not start again.
        if template.restart.condition == RestartCondition::None {
            template.resources.reservations = Reservation::default();
        }
        move_routes(name, service, &name_host_prefix(label))?;
    }
    Ok(())
}

/// Gives a preview networks of its own in place of those with a fixed name, and takes away fixed subnets and
/// addresses. It only joins an external network for which it has a permit. Returns notes for its deployment.
pub fn separate_networks(state: &State, spec: &mut StackSpec) -> Vec<String> {
    let stack = spec.name.as_str();
    let mut notes = Vec::new();
    for (name, mut network) in std::mem::take(&mut spec.networks) {
        let privilege = Subject::Network(&name).to_privilege();
        let keeps_name = name.contains(stack) || (network.external && is_permitted(state, stack, &privilege));
        let own_name = if keeps_name { name.clone() } else { format!("{stack}_{name}") };
        if network.external && !keeps_name {
            network = NetworkSpec::default();
            notes.push(format!(
                "note: the preview has a network of its own in place of {name}; to join that one, it needs the permit {privilege}"
            ));
        }
        let mut has_addresses = network.subnet.take().is_some();
        for service in spec.services.values_mut() {
            let networks = &mut service.template.container.networks;
            if let Some(mut settings) = networks.remove(&name) {
                has_addresses |= settings.address.take().is_some();
                networks.insert(own_name.clone(), settings);
            }
        }
        if has_addresses {
            notes.push(format!("note: the preview has no fixed subnet or addresses in network {name}"));
        }
        spec.networks.insert(own_name, network);
    }
    notes
}

/// Puts `prefix` before the host names of a service's routes.
fn move_routes(name: &str, service: &mut ServiceSpec, prefix: &str) -> Result<(), Obstacle> {
    let routers = list_routers(name, service);
    let hosts: BTreeSet<&str> = routers.iter().flat_map(Router::list_certificate_hosts).collect();
    for labels in [&mut service.template.container.labels, &mut service.labels] {
        replace_hosts(labels, &hosts, prefix);
    }
    let is_moved = |host: &str| host.trim_start_matches("*.").starts_with(prefix);
    for router in list_routers(name, service) {
        if !router.rule.find_host_limit().is_some_and(|hosts| hosts.into_iter().all(is_moved)) {
            return Err(Obstacle(format!(
                "route {} of service {name} would get the requests of other stacks; give its rule a Host()",
                router.name
            )));
        }
    }
    Ok(())
}

/// Replaces whole host names in the labels that select requests and certificates.
fn replace_hosts(labels: &mut Labels, hosts: &BTreeSet<&str>, prefix: &str) {
    let has_hosts = |key: &str| {
        let is_setting = |setting: &&str| key.to_ascii_lowercase().ends_with(*setting);
        key == ROUTE_LABEL || (is_traefik_label(key) && [".rule", ".main", ".sans"].iter().any(is_setting))
    };
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_.*".contains(c);
    for (_, value) in labels.iter_mut().filter(|(key, _)| has_hosts(key)) {
        let mut replaced = String::new();
        for piece in value.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator).trim_end_matches('.').to_ascii_lowercase();
            let (wildcard, rest) = piece.strip_prefix("*.").map_or(("", piece), |rest| ("*.", rest));
            replaced.extend([wildcard, if hosts.contains(word.as_str()) { prefix } else { "" }, rest]);
        }
        *value = replaced;
    }
}
