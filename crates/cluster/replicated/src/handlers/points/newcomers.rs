//! Decides whether a new service brings another image to the stack's data. It has no earlier spec, so it is
//! compared with the services that had its program, and with the last writers of its data. Those writers also
//! count for data that is new to an existing service.

use super::{
    application::mounts_any,
    planning::{asks_for_point, needs_point},
};
use crate::state::State;
use std::collections::{BTreeMap, BTreeSet};
use wharf_model::{DataId, Service, ServiceName, ServiceSpec, Stack, find_program};

/// What a stack was before some releases.
#[derive(Default)]
pub(crate) struct Predecessors<'a> {
    /// Specs of its services, by their programs.
    specs: BTreeMap<&'a str, Vec<&'a ServiceSpec>>,
    /// Spec of the service that an earlier release has removed last, by its program.
    former: BTreeMap<&'a str, &'a ServiceSpec>,
    /// Services that the releases remove.
    pub(super) removed: BTreeMap<&'a str, &'a ServiceSpec>,
    removed_programs: BTreeSet<&'a str>,
    removed_data: BTreeSet<DataId>,
}

fn get_program(spec: &ServiceSpec) -> &str {
    find_program(&spec.template.container.image)
}

impl<'a> Predecessors<'a> {
    /// `stack` and `state` have the releases, which begin with the number `first`.
    pub(crate) fn find(state: &'a State, stack: &'a Stack, first: u64) -> Self {
        let mut found = Predecessors::default();
        let mut earlier: BTreeMap<&'a str, Option<&'a ServiceSpec>> = BTreeMap::new();
        for release in &stack.releases {
            for (name, change) in &release.services {
                let before = change.before.as_deref();
                if release.number >= first {
                    earlier.entry(name.as_str()).or_insert(before);
                } else if change.mode.is_none() && !release.origin.is_return() {
                    found.former.extend(before.map(|spec| (get_program(spec), spec)));
                }
            }
        }
        for service in state.services_of(&stack.name) {
            earlier.entry(&*service.name.service).or_insert(Some(&*service.spec));
        }
        for (name, spec) in earlier {
            let Some(spec) = spec else { continue };
            found.specs.entry(get_program(spec)).or_default().push(spec);
            let service = ServiceName::new(&stack.name, name);
            if state.service_named(&service).is_none() {
                found.removed.insert(name, spec);
                found.removed_programs.insert(get_program(spec));
                found.removed_data.extend(state.list_writable_data(&service, spec, &[spec]).into_keys());
            }
        }
        found
    }

    /// Returns whether a new service takes the place of one that the releases remove.
    pub(super) fn is_successor(&self, state: &State, service: &Service) -> bool {
        self.removed_programs.contains(get_program(&service.spec))
            || mounts_any(state, service, &self.removed_data)
    }

    /// Returns whether the image of a new service asks for a point.
    pub(super) fn brings_other_image(&self, state: &State, service: &Service) -> bool {
        let wanted: &ServiceSpec = &service.spec;
        let program = get_program(wanted);
        let is_other_version = match self.specs.get(program) {
            Some(specs) => specs.iter().all(|spec| needs_point(state, spec, wanted)),
            None => self.former.get(program).is_some_and(|spec| needs_point(state, spec, wanted)),
        };
        is_other_version || {
            let mounted = state.list_writable_data(&service.name, wanted, &[wanted]);
            mounted.keys().any(|data| follows_other_writer(state, &service.name, wanted, data))
        }
    }
}

/// Returns whether a service gets write access to data that another image has written. Its own image may have
/// changed while it did not have the data.
pub(super) fn gains_data_of_other_image(
    state: &State,
    name: &ServiceName,
    earlier: &ServiceSpec,
    wanted: &ServiceSpec,
) -> bool {
    if earlier.template.container.mounts == wanted.template.container.mounts {
        return false;
    }
    let [had, gets] = [earlier, wanted].map(|spec| state.list_writable_data(name, spec, &[wanted]));
    gets.keys().any(|data| !had.contains_key(data) && follows_other_writer(state, name, wanted, data))
}

/// Returns whether the service `name`, or one that is gone, has written `data` with another image.
fn follows_other_writer(state: &State, name: &ServiceName, wanted: &ServiceSpec, data: &DataId) -> bool {
    let Some(record) = state.find_data(data) else { return false };
    // Several programs can share data, and each has to be compared with itself.
    let writers = record.list_writers().iter().filter(|writer| !writer.is_run());
    let closest = writers.max_by_key(|writer| {
        (find_program(&writer.image) == get_program(wanted), writer.service == *name, writer.task)
    });
    closest.is_some_and(|writer| {
        (writer.service == *name || state.service_named(&writer.service).is_none())
            && asks_for_point(state, &writer.image, wanted)
    })
}
