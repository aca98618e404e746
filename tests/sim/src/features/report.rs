//! Results of a run, and the texts that explain a violation.

use super::release::Release;
use crate::checks::{Check, Violation};
use std::{collections::BTreeMap, fmt::Write, sync::Arc};
use wharf_model::Service;
use wharf_replicated::state::State;

/// Results of a run. It goes on after most violations, so that one fault hides no other.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// First violation of each rule. The first line of its detail says what is wrong, and the others describe
    /// the stack.
    pub violations: Vec<Violation>,
    /// Numbers of the things that have happened, by kind.
    pub counts: BTreeMap<&'static str, u64>,
    /// Latest state.
    pub(super) state: Arc<State>,
}

impl Findings {
    pub(super) fn count(&mut self, kind: &'static str) {
        *self.counts.entry(kind).or_default() += 1;
    }

    pub(super) fn add(&mut self, check: Check, stack: &str, mut detail: String) {
        if self.violations.iter().any(|known| known.check == check) {
            return;
        }
        let _ = write!(detail, " (at {} s)", crate::time::count_seconds(self.state.now()));
        for service in
            self.state.services().filter(|service| stack.is_empty() || *service.name.stack == *stack)
        {
            detail += &describe_service(&self.state, service);
        }
        self.violations.push(Violation { check, detail });
    }
}

fn describe_service(state: &State, service: &Service) -> String {
    let spec = &service.spec;
    let template = &service.spec.template;
    let mut text = format!(
        "\n  {} v{} {:?} {:?}",
        service.name, service.template_version, spec.mode, template.restart.condition
    );
    let settings = [
        Release::of(&template.container)
            .map(|release| format!("release {} {:?}", release.number, release.defect)),
        spec.scale.as_ref().map(|policy| format!("scale {}-{}", policy.min, policy.max)),
        spec.canary.map(|_| "canary".to_owned()),
        spec.image_policy.as_ref().map(|_| "follows images".to_owned()),
        template
            .container
            .mounts
            .first()
            .map(|mount| format!("mounts {}", mount.volume_name().unwrap_or("a directory"))),
        Some(format!(
            "priority {}, memory {}",
            template.placement.priority, template.resources.reservations.memory
        )),
        service.rollout.as_ref().map(|rollout| {
            format!("{:?} {}>{} {}", rollout.state, rollout.from, rollout.to, rollout.message)
        }),
        service.executions.last().map(|run| format!("run {} {:?} {}", run.number, run.state, run.message)),
    ];
    let dependencies = spec
        .depends_on
        .iter()
        .map(|(name, dependency)| format!("{} {name}", if dependency.required { "needs" } else { "wants" }));
    let rules = template.placement.affinities.iter().map(ToString::to_string);
    let reasons = service.unplaced.iter().map(|(version, reason)| format!("v{version}: {reason}"));
    for part in settings.into_iter().flatten().chain(dependencies).chain(rules).chain(reasons) {
        let _ = write!(text, "; {part}");
    }
    for (slot, tasks) in state.slots_of(service.id) {
        let _ = write!(text, "\n    {slot}:");
        for task in tasks.iter().rev().take(3) {
            let node = task.node.map(|node| state.node_name(node)).unwrap_or_default();
            let _ = write!(
                text,
                " [{} v{} {}/{:?} {node}]",
                task.id, task.template_version, task.status.state, task.desired
            );
        }
    }
    text
}
