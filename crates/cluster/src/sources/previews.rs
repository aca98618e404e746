//! Previews: stacks of branches. They run the same files as the main stack, but must get none of its requests, ports or data.

use crate::{
    error::Obstacle,
    model::{MountKind, ServiceSpec, StackSpec},
};
use std::collections::BTreeSet;
use wharf_routes::labels::{Labels, ROUTE_LABEL, Router, is_traefik_label, read_labels};

/// Text between the names of a source and of a branch. Other stacks, whose volumes may be left, rarely have it.
const MARK: &str = "-preview-";
/// Longest name of a preview, in bytes. The names of its secrets and configs begin with it, and have at most 63.
const MAX_STACK_NAME: usize = 40;
/// Room for the name of a branch, in bytes, that also a source with a long name gives.
const MIN_LABEL_ROOM: usize = 12;
/// Longest name of a source that leaves room for the name of a branch.
pub(super) const MAX_NAME_WITH_PREVIEWS: usize = 40;

/// Returns the name of a branch's stack. It is part of the state, so it must stay the same in later versions.
pub(super) fn name_preview(source: &str, branch: &str) -> String {
    let words = branch.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut label = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
    let room = MAX_STACK_NAME.saturating_sub(source.len() + MARK.len()).max(MIN_LABEL_ROOM);
    if label.is_empty() || label.len() > room {
        // FNV-1a keeps branches with the same beginning apart.
        let hash = branch
            .bytes()
            .fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        label.truncate(room.saturating_sub(8));
        label.push_str(&format!("{hash:08x}"));
    }
    format!("{source}{MARK}{label}")
}

/// Returns the part of a preview's name that stands for its branch, or `None` for the main stack.
#[must_use]
pub fn find_preview_label<'a>(source: &str, stack: &'a str) -> Option<&'a str> {
    stack.strip_prefix(source)?.strip_prefix(MARK)
}

/// Gives the stack of a branch host names and ports of its own, and no backups.
///
/// # Errors
/// If it would share data, secrets or requests with other stacks.
pub fn adapt_for_preview(source: &str, spec: &mut StackSpec) -> Result<(), Obstacle> {
    let StackSpec { name: stack, services, volumes, secrets, configs, .. } = spec;
    let Some(label) = find_preview_label(source, stack) else { return Ok(()) };
    let is_own = |name: &str| name.contains(stack.as_str());
    let refuse = |what: String| {
        Obstacle(format!(
            "{what}, which a preview must not share with other stacks; put ${{COMPOSE_PROJECT_NAME}} into its name"
        ))
    };
    for (name, volume) in volumes {
        volume.backup = None;
        let device = volume.options.get("device").filter(|device| *device != "tmpfs");
        let existing = device.or(volume.csi.as_ref().map(|csi| &csi.existing_id).filter(|id| !id.is_empty()));
        if let Some(storage) = existing.filter(|storage| !is_own(storage)) {
            return Err(refuse(format!("volume {name} is stored in {storage}")));
        }
    }
    let shared_prefix = format!("{source}{}", MARK.trim_end_matches('-'));
    let mut files = secrets.iter().chain(configs.iter());
    if let Some((name, _)) = files.find(|(name, file)| file.external && !name.starts_with(&shared_prefix)) {
        return Err(Obstacle(format!(
            "a preview must not read the external secret or config {name}; give it one whose name begins with {shared_prefix}"
        )));
    }
    for (name, service) in services {
        let container = &mut service.template.container;
        for mount in &container.mounts {
            match &mount.kind {
                MountKind::Volume { name: Some(volume), .. } if !is_own(volume) => {
                    return Err(refuse(format!("service {name} mounts volume {volume}")));
                }
                MountKind::Bind { source: path, .. } if !mount.read_only && !is_own(path) => {
                    return Err(refuse(format!("service {name} can write to {path}")));
                }
                _ => {}
            }
        }
        for port in &mut container.ports {
            (port.published, port.published_range) = (None, None);
        }
        // With the name of the branch alone, `api` would get the requests for api.example.org.
        move_routes(name, service, &format!("preview-{label}."))?;
    }
    Ok(())
}

fn list_routers(name: &str, service: &ServiceSpec) -> Vec<Router> {
    let mut found = read_labels(name, [&service.template.container.labels, &service.labels], true);
    found.routers.append(&mut found.barriers);
    found.routers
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
        key == ROUTE_LABEL || is_traefik_label(key) && [".rule", ".main", ".sans"].iter().any(is_setting)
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
