//! Stacks, as clients read them.

use std::collections::BTreeMap;

use super::{Filter, SortKey, View, convert_releases, release::hide_values, service::count_tasks};
use crate::core::Core;
use wharf_model as model;
use wharf_model::RUN_STACK;
use wharf_proto::v1;
use wharf_replicated::{
    access::{Action, Rights, find_service_owner, mask_labels},
    diff::Disclosure,
    state::State,
};

impl View for v1::Stack {
    fn select(filter: &Filter, _: &Core, state: &State) -> impl Iterator<Item = (SortKey, Self)> {
        // A stack is its own owner, so both arguments are its name.
        let is_selected = |name: &str| filter.selects_stack(Some(name), || name) && filter.selects_name(name);
        let declared = state.stacks().filter(move |stack| is_selected(&stack.name));
        declared
            .map(move |stack| {
                let mut view = convert_stack(state, stack, /* with_counts */ !filter.is_brief);
                if filter.includes_old_tasks {
                    view.releases =
                        convert_releases(state, stack, /* with_differences */ !filter.is_brief);
                    if !filter.shows_values {
                        hide_values(&mut view.releases, Disclosure::Harmless);
                    }
                }
                view
            })
            .chain(list_undeclared_stacks(state).filter(move |stack| is_selected(&stack.name)))
            .map(|stack| (SortKey::from_name(&stack.name), stack))
    }

    fn restrict(&mut self, _: &State, rights: &Rights) -> bool {
        if !rights.allows(Action::ReadValues, &self.name) {
            for volume in self.volumes.values_mut() {
                volume.mask_passwords();
                mask_labels(&mut volume.labels);
            }
            hide_values(&mut self.releases, Disclosure::Names);
            if let Some(build) = &mut self.failed_build {
                build.details.clear();
            }
        }
        rights.allows(Action::Read, &self.name)
    }
}

/// Converts a stack. `with_counts` adds its services, and the total numbers of their tasks.
fn convert_stack(state: &State, stack: &model::Stack, with_counts: bool) -> v1::Stack {
    let mut view = v1::Stack {
        name: stack.name.clone(),
        version: stack.version,
        volumes: stack.volumes.iter().map(|(name, volume)| (name.clone(), volume.into())).collect(),
        created: stack.created.0,
        updated: stack.updated.0,
        failed_build: stack.failed_build.as_ref().map(|build| v1::FailedBuild {
            service: build.service.clone(),
            author: build.author.clone(),
            at: build.at.0,
            details: build.details.clone(),
        }),
        ..v1::Stack::default()
    };
    if !with_counts {
        return view;
    }
    for service in state.services_of(&stack.name) {
        let counts = count_tasks(state, service);
        view.services.push(service.name.to_string());
        if service.stop.is_some() {
            view.stopped += 1;
            continue;
        }
        // `running` should equal `desired` if all is well, so it counts whatever `desired` means for the
        // service:
        // * A job that runs once desires completions, so its completed slots are counted.
        // * Other services count their running tasks, and the slots whose task has completed and is not
        //   started again (`finished`). This includes jobs with a schedule or parameters (`has_runs`), whose
        //   tasks are desired only until their run ends.
        let counts_completions = service.spec.mode.is_job() && !service.spec.has_runs();
        view.running += if counts_completions { counts.completed } else { counts.running + counts.finished };
        view.desired += counts.desired;
        view.asleep += u32::from(state.activity(service) == model::Activity::Asleep);
    }
    view
}

/// Returns the stacks that have no record, but that containers name in their labels, such as projects of
/// `docker compose`.
fn list_undeclared_stacks(state: &State) -> impl Iterator<Item = v1::Stack> + use<> {
    let mut stacks: BTreeMap<String, v1::Stack> = BTreeMap::new();
    // Each single container is a service in the built-in `RUN_STACK`. Its labels can name another owner.
    for service in state.services_of(RUN_STACK) {
        let owner = find_service_owner(&service.name, &service.spec);
        if owner == RUN_STACK || state.stack(owner).is_some() {
            continue;
        }
        let view = stacks.entry(owner.to_owned()).or_insert_with(|| v1::Stack {
            name: owner.to_owned(),
            created: service.created.0,
            undeclared: true,
            ..v1::Stack::default()
        });
        view.services.push(service.name.to_string());
        view.created = view.created.min(service.created.0);
        view.updated = view.updated.max(service.updated.0);
        view.running += count_tasks(state, service).running;
        view.desired += 1;
    }
    stacks.into_values()
}
