//! Decides how much an effect on data weighs in a plan.

use crate::{
    data_effects::{DataEffect, EffectKind},
    model::note::Severity,
    state::State,
};

/// Returns the weight of an effect on data, or `None` if it needs no note. `state` is that before the
/// change.
#[must_use]
pub fn weigh_effect(state: &State, effect: &DataEffect) -> Option<Severity> {
    Some(match &effect.kind {
        EffectKind::OtherStack { is_in_use: true, .. } | EffectKind::TakenOver { .. } => Severity::Note,
        EffectKind::AnotherImage { after, .. } => {
            // The plan shows an ordinary update as a difference, and many applications with uploads get
            // one each day. It shows no image of a service that is created, nor that an image returns.
            let is_update = state.service_named(&effect.service).is_some_and(|service| {
                let mut templates = service.templates.values();
                !templates.any(|template| *template.spec.container.image == **after)
            });
            if is_update {
                return None;
            }
            Severity::Warning
        }
        EffectKind::MoreTasks { .. }
        | EffectKind::UnreadImage { .. }
        | EffectKind::LeftOnNodes
        | EffectKind::LeftByReplicas { .. } => Severity::Warning,
        _ => Severity::Danger,
    })
}
