//! Decides how much an effect on data weighs in a plan.

use crate::data_effects::{DataEffect, EffectKind};
use wharf_model::note::Severity;

/// Returns the weight of an effect that the file shows, or `None` if it does no harm: a copy beside a running
/// stack, or an image that may start on the data.
#[must_use]
pub fn weigh_effect(effect: &DataEffect) -> Option<Severity> {
    Some(match &effect.kind {
        EffectKind::OtherStack { is_in_use: true, .. } | EffectKind::AnotherImage { .. } => return None,
        EffectKind::TakenOver { .. } => Severity::Note,
        EffectKind::MoreTasks { .. }
        | EffectKind::UnreadImage { .. }
        | EffectKind::LeftOnNodes
        | EffectKind::LeftByReplicas { .. } => Severity::Warning,
        _ => Severity::Danger,
    })
}
