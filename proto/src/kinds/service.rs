//! Describes services.

use super::{
    Described, Description, Removal, Row, Value,
    cells::{format_cpus_of, format_memory_of},
};
use crate::{
    display::{format_ports, format_running, service_image},
    v1::{Kind, RemoveServiceRequest, Service},
};
use std::borrow::Cow;
use wharf_model::{RolloutState, update_stage::Stage};

/// Describes services as a kind of object.
pub const SERVICES: Description = Description {
    has_details: true,
    remove: Some(|mut api, request| {
        let request = request.map(|Removal { request_id, name }| RemoveServiceRequest {
            request_id,
            service: name,
            volumes: false,
        });
        Box::pin(async move { api.remove_service(request).await })
    }),
    ..Description::new(Kind::Service, "service", "services", &["service", "svc"])
};

/// Services whose tasks are to complete. Only their list differs from the list of other services.
pub const JOBS: Description = Description { plural: "jobs", aliases: &["job"], ..SERVICES };

/// Returns the text of the column `ROLLOUT`. This is the state of the rollout, with one exception: if no
/// rollout is in progress and an automatic image update is pending, it is the stage of that update, such as
/// `image available`.
fn describe_rollout(service: &Service) -> String {
    let rollout_state = service.rollout.as_ref().map(|rollout| match rollout.state() {
        Some(RolloutState::Updating) if rollout.canary => "canary".to_owned(),
        Some(RolloutState::RolledBack) if rollout.is_redo => RolloutState::Completed.to_string(),
        _ => rollout.state.clone(),
    });
    let has_ended = |state: &String| {
        [RolloutState::Completed, RolloutState::RolledBack].iter().any(|end| end.to_string() == *state)
    };
    let pending_stages = [Stage::Available, Stage::Waiting, Stage::Blocked, Stage::Unchecked];
    if let Some(update) = &service.image_update
        && pending_stages.iter().any(|stage| stage.to_string() == update.stage)
        && rollout_state.as_ref().is_none_or(has_ended)
    {
        return format!("image {}", update.stage);
    }
    rollout_state.unwrap_or_default()
}

impl Described for Service {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.name)
    }

    fn key(&self) -> Cow<'_, str> {
        Cow::from(&self.id)
    }

    fn row(&self) -> Row {
        let rollout = describe_rollout(self);
        // Reason why tasks of the current template have no node.
        let unplaced = self.unplaced.get(&self.template).map_or("", String::as_str);
        Row::default()
            .with("NAME", &self.name)
            .with("MODE", &self.mode)
            .with("RUNNING", format_running(self))
            .with_wide("UPDATED", self.up_to_date)
            .with("IMAGE", Value::Image(service_image(self)))
            .with("PORTS", format_ports(self))
            .with("ROLLOUT", if self.removing { "removing" } else { rollout.as_str() })
            .with_wide("USED CPUS", format_cpus_of(self.used))
            .with_wide("USED MEMORY", format_memory_of(self.used))
            // `template` is the number of the current version.
            .with_wide("VERSION", self.template)
            .with_wide("ID", &self.id)
            .with("AGE", Value::Age(self.created))
            .with_wide("MESSAGE", if self.waiting.is_empty() { unplaced } else { &self.waiting })
    }
}
