//! The intent of a change, and the amendments with which the controller answers it.

use crate::{
    remarks::NoteKind,
    v1::{PlanIntent, PlannedNote, SpecAmendments, StackSpec},
};
use wharf_cluster::{
    intent::{Intent, KeptImage},
    keywords::Keyword,
    model::RestartCondition,
};

impl From<&PlanIntent> for Intent {
    fn from(intent: &PlanIntent) -> Self {
        Intent {
            outside_services: intent.outside_services.iter().cloned().collect(),
            has_built: intent.has_built,
            takes_rolled_back_builds: intent.takes_rolled_back_builds,
            takes_new_data_images: intent.takes_new_data_images,
            commit: intent.commit.clone(),
        }
    }
}

impl From<&KeptImage> for PlannedNote {
    fn from(kept: &KeptImage) -> Self {
        // Whoever has pushed or committed the other image believes that it runs.
        PlannedNote::warning(NoteKind::Image, &kept.service, kept.describe())
    }
}

impl SpecAmendments {
    /// Turns the requested spec into the final one, for which the plan was made.
    pub fn amend(&self, spec: &mut StackSpec) {
        for (name, image) in &self.images {
            let template = spec.services.get_mut(name).and_then(|service| service.template.as_mut());
            if let Some(container) = template.and_then(|template| template.container.as_mut()) {
                container.image.clone_from(image);
            }
        }
        for name in &self.always_restarting_services {
            let template = spec.services.get_mut(name).and_then(|service| service.template.as_mut());
            if let Some(restart) = template.and_then(|template| template.restart.as_mut()) {
                RestartCondition::Any.keyword().clone_into(&mut restart.condition);
            }
        }
    }
}
