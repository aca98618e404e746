//! Lists all permits that a stack lacks, so that an admin is asked only once. The checks of a command stop at
//! their first refusal. They alone decide, and these lists only complete their advice.

use super::{
    Action, Privilege, Refusal, Rights, Subject, check_registry_call,
    images::find_push_privilege,
    is_permitted_for,
    objects::to_backup_privilege,
    permits::{PermitRequest, check_privileges, is_permitted},
    privileges::{list_network_privileges, list_service_privileges, list_volume_privileges},
    routes::list_route_privileges,
};
use crate::state::State;
use wharf_model::{FileKind, StackSpec, image_registry};
use wharf_units::text::quote_word;

/// Returns the permits that a user with these rights lacks to apply a stack.
#[must_use]
pub fn list_missing_permits(state: &State, rights: &Rights, spec: &StackSpec) -> Vec<Privilege> {
    let mut missing: Vec<Privilege> = Vec::new();
    let is_covered = |missing: &[Privilege], privilege: &Privilege| {
        missing.contains(privilege) || is_permitted(state, &spec.name, privilege)
    };
    for privilege in list_setting_privileges(state, rights, spec) {
        if !is_covered(&missing, &privilege) {
            missing.push(privilege);
        }
    }
    // As in `Subject::check_access`, but the permits above count as given.
    for subject in list_used_objects(spec) {
        let Some(owner) = subject.find_owner_for_use(state) else { continue };
        let is_usable = rights.allows(Action::Deploy, owner)
            && subject.list_privileges(state).iter().all(|privilege| is_covered(&missing, privilege));
        let privilege = subject.to_privilege();
        if !is_usable && !is_covered(&missing, &privilege) {
            missing.push(privilege);
        }
    }
    missing
}

/// Adds the other missing permits of a stack to a refusal that asks for a permit.
pub(super) fn add_missing_permits(
    state: &State,
    rights: &Rights,
    spec: &StackSpec,
    refusal: Refusal,
) -> Refusal {
    let Some(request) = refusal.permit_request().filter(|request| request.stack == *spec.name) else {
        return refusal;
    };
    let missing = list_missing_permits(state, rights, spec);
    let others: Vec<String> = missing
        .iter()
        .map(|privilege| quote_word(&privilege.to_string()))
        .filter(|word| !request.permits.contains(word))
        .collect();
    if others.is_empty() {
        return refusal;
    }
    Refusal::ask_for_permits(PermitRequest {
        cause: format!("{}; it also lacks {}", request.cause, others.join(", ")),
        stack: request.stack.clone(),
        permits: [request.permits.as_slice(), &others].concat(),
    })
}

/// Checks the permits for the builds of a stack before they begin. They push the images in `pushed`.
///
/// # Errors
/// When the builds lack a permit. The error also names the permits that the stack itself lacks.
pub fn check_build_permits(
    state: &State,
    rights: &Rights,
    spec: &StackSpec,
    pushed: &[String],
    uses_host_network: bool,
) -> Result<(), Refusal> {
    let mut needed: Vec<Privilege> =
        pushed.iter().filter_map(|name| find_push_privilege(state, rights, name)).collect();
    let host_network = Privilege::new("host-network", "");
    if uses_host_network && !is_permitted_for(state, rights, Action::Deploy, &host_network) {
        needed.push(host_network);
    }
    check_privileges(state, &spec.name, "a build", &needed)
        .map_err(|refusal| add_missing_permits(state, rights, spec, refusal))
}

/// Returns the privileges of the settings of a stack's volumes, networks, services and routes.
fn list_setting_privileges(state: &State, rights: &Rights, spec: &StackSpec) -> Vec<Privilege> {
    let mut needed = Vec::new();
    for volume in spec.volumes.values().filter(|volume| !volume.external) {
        needed.extend(list_volume_privileges(volume));
        if let Some(policy) = volume.find_wanted_backup() {
            needed.push(to_backup_privilege(policy));
        }
    }
    for (name, network) in spec.networks.iter().filter(|(_, network)| !network.external) {
        needed.extend(list_network_privileges(name, network, state.subnet_pool()));
    }
    for service in spec.services.values() {
        let container = &service.template.container;
        needed.extend(list_service_privileges(service));
        if container
            .list_images()
            .any(|image| check_registry_call(state, rights, image_registry(image)).is_err())
        {
            needed.push(Privilege::new("host-network", ""));
        }
    }
    let named_specs: Vec<_> = spec.services.iter().map(|(name, service)| (name.as_str(), service)).collect();
    needed.extend(list_route_privileges(state, &spec.name, &named_specs));
    needed
}

/// Returns the volumes, networks, secrets and configs that a stack uses.
fn list_used_objects(spec: &StackSpec) -> Vec<Subject<'_>> {
    let mut used = Vec::new();
    for (name, volume) in &spec.volumes {
        if volume.external {
            used.push(Subject::Volume(name));
            continue;
        }
        let of_driver = volume.csi.iter().flat_map(|csi| csi.secrets.values());
        let of_backup = volume.backup.iter().flat_map(|policy| policy.secrets.values());
        used.extend(of_driver.chain(of_backup).map(|name| Subject::File(FileKind::Secret, name)));
    }
    let networks = spec.networks.iter().filter(|(_, network)| network.external);
    used.extend(networks.map(|(name, _)| Subject::Network(name)));
    for (kind, files) in [(FileKind::Secret, &spec.secrets), (FileKind::Config, &spec.configs)] {
        used.extend(
            files.iter().filter(|(_, file)| file.external).map(|(name, _)| Subject::File(kind, name)),
        );
    }
    for service in spec.services.values() {
        let container = &service.template.container;
        used.extend(container.volume_names().map(Subject::Volume));
        used.extend(container.networks.keys().map(|name| Subject::Network(name)));
        used.extend(container.files.iter().map(|file| Subject::File(file.kind, &file.source)));
    }
    used
}
