//! Isolates previews. A *source* is a Git repository from which the cluster deploys a main stack. A *preview*
//! is the stack that a source deploys for another branch. It runs the same Compose file as the main stack,
//! but must get none of the main stack's requests, names, capacity or data.
//!
//! A preview has no permissions in other stacks, so the ordinary access checks reject a spec that reaches
//! beyond it. This file does two things:
//!
//! * It rewrites the spec so that it passes these checks: the preview gets its own host names, ports and
//!   networks.
//! * It rejects what the checks would allow although it endangers the main stack, such as writing to the same
//!   path.

use std::{collections::BTreeSet, path::Path};
use wharf_model::{
    MAX_PRIORITY, Mount, MountKind, NetworkSpec, PREVIEW_MARK, Reservation, RestartCondition, ServiceSpec,
    StackSpec,
    docker_socket::{is_cluster_socket, is_docker_socket},
    error::Obstacle,
    find_preview_label, format_host_prefix,
};
use wharf_replicated::{
    access::{Subject, is_permitted},
    state::{State, route_labels::list_routers},
};
use wharf_routes::labels::{Labels, ROUTE_LABEL, Router, is_traefik_label};

/// Longest name of a preview, in bytes, unless its source has a long name.
const USUAL_STACK_NAME: usize = 40;
/// Longest name of any preview. The names of its secrets and configs add an underscore and a hash, and have
/// at most 63 bytes.
const MAX_STACK_NAME: usize = 54;
/// Bytes that the branch's part of the name gets even if the source has a long name, as far as
/// `MAX_STACK_NAME` allows.
const MIN_LABEL_LENGTH: usize = 12;
/// Number of hexadecimal digits of the hash of a branch's name.
const HASH_LENGTH: usize = 8;
/// Longest name of a source that has previews. It leaves a few bytes of `MAX_STACK_NAME` for the branch.
pub(super) const MAX_NAME_WITH_PREVIEWS: usize = 40;

/// Possible names of a branch's stack.
pub(super) struct PreviewNames {
    /// Such as `shop-preview-fix-login` for the branch `fix/login` of the source `shop`. If the branch's name
    /// is too long or has no ASCII letters and digits, this is the same as `with_hash`.
    pub(super) preferred: String,
    /// Name that ends with a hash of the branch's name. It is used if a similar branch, such as `fix-login`,
    /// has the preferred name.
    pub(super) with_hash: String,
}

/// Returns the possible names of a branch's stack. A preview finds its earlier volumes by its name, so the
/// names must stay the same in later versions.
pub(super) fn compute_preview_names(source: &str, branch: &str) -> PreviewNames {
    // The *label* is the part of the name that stands for the branch: `fix/Login` becomes `fix-login`.
    let words = branch.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let label = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    let prefix = format!("{source}{PREVIEW_MARK}");
    let max_label_length = USUAL_STACK_NAME
        .saturating_sub(prefix.len())
        .max(MIN_LABEL_LENGTH)
        .min(MAX_STACK_NAME.saturating_sub(prefix.len()));
    // This is the hash function FNV-1a.
    let hash =
        branch.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    let hash = format!("{hash:08x}");
    // The label is cut so that the hash fits behind it. If not even the hash fits, it is cut too.
    let cut_length = max_label_length.saturating_sub(HASH_LENGTH);
    let with_hash = format!("{prefix}{label:.cut_length$}{hash:.max_label_length$}");
    let is_label_usable = !label.is_empty() && label.len() <= max_label_length;
    let preferred = if is_label_usable { format!("{prefix}{label}") } else { with_hash.clone() };
    PreviewNames { preferred, with_hash }
}

/// Gives a preview its own host names and ports, the lowest priority, and no backups. Its volumes get no
/// standby (a copy on a second node), unless they have a size limit. The main stack of `source` is left as it
/// is.
///
/// # Errors
/// If the preview would share data or requests with other stacks, take a name that they may need, or mount
/// the Docker socket or the cluster's socket.
pub fn adapt_for_preview(source: &str, spec: &mut StackSpec) -> Result<(), Obstacle> {
    let StackSpec { name: stack, services, volumes, secrets, configs, .. } = spec;
    let Some(label) = find_preview_label(source, stack) else { return Ok(()) };
    // Names with placeholders are only declared for their backups.
    volumes.retain(|name, _| !wharf_model::expand::has_placeholder(name));
    let files = secrets.iter().chain(configs.iter()).map(|(name, file)| (name, file.external));
    let mut objects = volumes.iter().map(|(name, volume)| (name, volume.external)).chain(files);
    // An object with a fixed name would be created under the name that the main stack uses.
    if let Some((name, _)) = objects.find(|(name, is_external)| !is_external && !belongs_to(stack, name)) {
        return Err(refuse_sharing(&format!("the stack declares {name}")));
    }
    for (name, volume) in volumes.iter_mut() {
        volume.backup = None;
        // A volume with a standby is on a file system that enforces its size limit. Without the standby, the
        // limit would need quotas on the node's disk, so such a volume keeps its standby.
        if volume.size_limit().is_none() {
            volume.standby = None;
        }
        // The option `device` names the place of the data, such as a directory or an NFS export. A permit
        // with a wildcard that was meant for the main stack would let the preview write there too.
        if let Some(device) = volume.options.get("device")
            && device != "tmpfs"
            && !belongs_to(stack, device)
        {
            return Err(refuse_sharing(&format!("volume {name} is stored in {device}")));
        }
    }
    for (name, service) in services {
        let template = &mut service.template;
        for mount in &template.container.mounts {
            check_mount(stack, name, mount, |volume| volumes.contains_key(volume))?;
        }
        // The main stack has the fixed ports, so the preview gets any free ones.
        for port in &mut template.container.ports {
            port.published = None;
            port.published_range = None;
        }
        template.placement.priority = -MAX_PRIORITY;
        // A task that would not start again is never preempted, however low its priority is. So such a task
        // loses its reservations, or it could keep capacity from the main stack.
        if template.restart.condition == RestartCondition::None {
            template.resources.reservations = Reservation::default();
        }
        prefix_route_hosts(name, service, &format_host_prefix(label))?;
    }
    Ok(())
}

/// Returns whether the name or path of an object is specific to the preview `stack`, because it contains the
/// preview's name.
fn belongs_to(stack: &str, name: &str) -> bool {
    name.contains(stack)
}

/// Returns the error for an object that the preview would share with other stacks.
fn refuse_sharing(what: &str) -> Obstacle {
    Obstacle(format!(
        "{what}, which a preview must not share with other stacks; put ${{COMPOSE_PROJECT_NAME}} into its name"
    ))
}

/// Checks that a mount of the service `name` leads neither to the data of other stacks nor to a socket that
/// controls them. `is_declared` tells whether the stack's file declares a volume.
fn check_mount(
    stack: &str,
    name: &str,
    mount: &Mount,
    is_declared: impl Fn(&str) -> bool,
) -> Result<(), Obstacle> {
    match &mount.kind {
        MountKind::Volume { name: Some(volume), .. }
            if !belongs_to(stack, volume) && !is_declared(volume) =>
        {
            Err(refuse_sharing(&format!("service {name} mounts volume {volume}")))
        }
        MountKind::Bind { source: path, .. }
            if is_docker_socket(Path::new(path)) || is_cluster_socket(Path::new(path)) =>
        {
            Err(Obstacle(format!(
                "service {name} mounts {path}, and a preview must not reach other stacks through Docker's socket; remove \
                 the mount or the service from this branch"
            )))
        }
        MountKind::Bind { source: path, .. } if !mount.read_only && !belongs_to(stack, path) => {
            Err(refuse_sharing(&format!("service {name} can write to {path}")))
        }
        _ => Ok(()),
    }
}

/// Gives a preview its own networks in place of those with a fixed name, and removes fixed subnets and
/// addresses. The preview only joins an external network if it has a permit for it. Returns notes for the
/// user about these changes.
pub fn separate_networks(state: &State, spec: &mut StackSpec) -> Vec<String> {
    let stack = spec.name.as_str();
    let mut notes = Vec::new();
    for (name, mut network) in std::mem::take(&mut spec.networks) {
        let privilege = Subject::Network(&name).to_privilege();
        let keeps_name =
            belongs_to(stack, &name) || (network.external && is_permitted(state, stack, &privilege));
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

/// Puts `prefix` before the host names of a service's HTTP routes, so that `example.org` becomes
/// `preview-fix.example.org`. Fails if a route could still match other host names.
fn prefix_route_hosts(name: &str, service: &mut ServiceSpec, prefix: &str) -> Result<(), Obstacle> {
    let routers = list_routers(name, service);
    let hosts: BTreeSet<&str> = routers.iter().flat_map(Router::list_certificate_hosts).collect();
    for labels in [&mut service.template.container.labels, &mut service.labels] {
        replace_hosts(labels, &hosts, prefix);
    }
    let has_prefix = |host: &str| host.trim_start_matches("*.").starts_with(prefix);
    for router in list_routers(name, service) {
        if !router.rule.find_host_limit().is_some_and(|hosts| hosts.into_iter().all(has_prefix)) {
            return Err(Obstacle(format!(
                "route {} of service {name} would get the requests of other stacks; give its rule a Host()",
                router.name
            )));
        }
    }
    Ok(())
}

/// Puts `prefix` before each of `hosts` in the labels that select requests and certificates. Only whole names
/// are replaced, and a wildcard stays in front: `*.example.org` becomes `*.preview-fix.example.org`.
fn replace_hosts(labels: &mut Labels, hosts: &BTreeSet<&str>, prefix: &str) {
    // In Traefik's labels, `rule` selects requests, and `main` and `sans` name the domains of certificates.
    let has_hosts = |key: &str| {
        let is_setting = |setting: &&str| key.to_ascii_lowercase().ends_with(*setting);
        key == ROUTE_LABEL || (is_traefik_label(key) && [".rule", ".main", ".sans"].iter().any(is_setting))
    };
    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"-_.*".contains(c);
    for (_, value) in labels.iter_mut().filter(|(key, _)| has_hosts(key)) {
        let mut replaced = String::new();
        for piece in value.split_inclusive(is_separator) {
            // A piece is one word with the separator that follows it.
            let word = piece.trim_end_matches(is_separator).trim_end_matches('.').to_ascii_lowercase();
            let (wildcard, rest) = piece.strip_prefix("*.").map_or(("", piece), |rest| ("*.", rest));
            replaced.push_str(wildcard);
            if hosts.contains(word.as_str()) {
                replaced.push_str(prefix);
            }
            replaced.push_str(rest);
        }
        *value = replaced;
    }
}
