//! Finds out whether the undo of a service starts an earlier image on data that a later one may have
//! converted. Other services stay in that case (see `targets`), so only the one that a user names can.

use super::targets::Scope;
use crate::{
    command::Rollback,
    model::{Mount, MountKind, Progress, Service, ServiceChange, ServiceName, ServiceSpec},
    state::State,
};
use std::collections::BTreeSet;

/// Data that an undo gives to an earlier image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conversion {
    /// Service that returns.
    pub service: ServiceName,
    /// Image that has started on the data.
    pub converter: String,
    /// Image to which the service returns.
    pub earlier: String,
    /// False if the cluster itself would return after a failure: from a canary, and for a service of Swarm's
    /// API. A warning is enough then.
    pub needs_consent: bool,
}

/// Returns the conversion that the service which a user has named in `rollback` would ignore.
#[must_use]
pub fn find_conversion(state: &State, rollback: &Rollback) -> Option<Conversion> {
    let name = rollback.named.as_deref()?;
    let stack = state.stack(&rollback.spec.name)?;
    let releases = BTreeSet::new();
    let scope = Scope { state, stack, releases: &releases, subject: Some(name), forces_subject: true };
    let service = scope.find_service(name)?;
    let earlier = &rollback.spec.services.get(name)?.template.container.image;
    let converter = find_converter(scope, service, earlier)?;
    Some(Conversion {
        service: service.name.clone(),
        converter: converter.template.container.image.clone(),
        earlier: earlier.clone(),
        needs_consent: state.follows_compose(service) && !service.runs_canary(),
    })
}

/// Returns the newest spec that has started on the data since the service last had the image `earlier`.
fn find_converter<'a>(scope: Scope<'a>, service: &'a Service, earlier: &str) -> Option<&'a ServiceSpec> {
    let name = &*service.name.service;
    let can_convert = |spec: &ServiceSpec, change: &ServiceChange| {
        scope.can_convert(name, spec, change) && has_data(scope.state, service, spec)
    };
    let mut spec = &*service.spec;
    for (release, change) in scope.stack.list_changes(name) {
        let image = &spec.template.container.image;
        if image == earlier {
            return None;
        }
        let has_started =
            change.progress != Progress::Waiting || scope.state.may_have_run(service, image, release.created);
        if has_started && can_convert(spec, change) {
            return Some(spec);
        }
        spec = change.before.as_deref()?;
    }
    // This spec is older than the listed releases, so it has had time to start.
    (spec.template.container.image != earlier && can_convert(spec, &ServiceChange::default())).then_some(spec)
}

/// Returns false if a spec can only write to files of the project, such as `./nginx.conf`, and never has.
fn has_data(state: &State, service: &Service, spec: &ServiceSpec) -> bool {
    let container = &spec.template.container;
    let is_unwritten = |mount: &Mount| {
        let volume = mount.volume_name().and_then(|name| state.volume(name));
        // Such a volume gets its node with the first write.
        matches!(mount.kind, MountKind::Directory(_)) && volume.is_some_and(|volume| !volume.data.has_home())
    };
    service.has_image_volumes(container)
        || container.mounts.iter().any(|mount| mount.holds_writable_data() && !is_unwritten(mount))
}
