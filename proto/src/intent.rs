//! The amendments with which the controller answers the intent of a change.

use crate::v1::{SpecAmendments, StackSpec};
use wharf_model::{RestartCondition, keywords::Keyword};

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
