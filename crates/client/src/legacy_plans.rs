//! Follows the intent of a change for a controller of feature level 8 or lower, which ignores it. Such a
//! controller plans the spec as it is, and only names the images that services should keep.

use crate::{Client, ErrorKind, Result, objects::list_request, plan::PlannedStack};
use std::collections::BTreeMap;
use wharf_cluster::{
    intent::{Intent, KeepReason, KeptImage, SOCKET_WARNING, has_unlimited_socket},
    keywords::Keyword,
    model::{self, RestartCondition, ServiceName},
};
use wharf_proto::{
    remarks::NoteKind,
    restart_policies::keep_conditions,
    v1::{GetRequest, Kind, PlanIntent, PlannedNote, Service, SpecAmendments, StackSpec},
};

impl Client {
    /// Makes the amendments that a newer controller would return, and plans again after each.
    pub(crate) async fn amend_for_old_controller(
        &self,
        PlannedStack { mut spec, mut plan }: PlannedStack,
        asked: &PlanIntent,
        show_values: bool,
    ) -> Result<PlannedStack> {
        let policies = self.keep_restart_policies(&spec, asked).await?;
        if policies != SpecAmendments::default() {
            policies.amend(&mut spec);
            plan = self.request_stack_plan(&spec, asked, show_values).await?;
        }
        let intent = Intent::from(asked);
        let services = convert_services(&spec);
        let mut notes = Vec::new();
        let mut amendments = SpecAmendments::default();
        // The builds come first, because a service that keeps its build no longer changes.
        for is_data in [false, true] {
            let mut images = if is_data { plan.images_to_keep.clone() } else { plan.builds_to_keep.clone() };
            images.retain(|name, _| match services.get(name) {
                Some(_) if is_data => intent.avoids_new_data_image(name),
                Some(service) => intent.avoids_rolled_back_build(name, service),
                None => false,
            });
            if images.is_empty() {
                continue;
            }
            for (name, image) in &images {
                let reason = match services.get(name) {
                    Some(wanted) if !is_data => KeepReason::for_rolled_back_tag(wanted),
                    _ => KeepReason::Data,
                };
                let service = ServiceName::new(&spec.name, name);
                notes.push(PlannedNote::from(&KeptImage { service, image: image.clone(), reason }));
            }
            amendments.images.extend(images);
            amendments.amend(&mut spec);
            plan = self.request_stack_plan(&spec, asked, show_values).await?;
        }
        for (name, _) in services.iter().filter(|(_, service)| has_unlimited_socket(service)) {
            let service = ServiceName::new(&spec.name, name).to_string();
            if plan.changes.iter().any(|change| change.service == service && change.action != "unchanged") {
                notes.push(PlannedNote::warning(NoteKind::Access, service, SOCKET_WARNING));
            }
        }
        plan.notes.extend(notes);
        plan.amendments = Some(amendments);
        Ok(PlannedStack { spec, plan })
    }

    /// Returns the amendments with which the existing services keep their restart conditions.
    async fn keep_restart_policies(&self, spec: &StackSpec, intent: &PlanIntent) -> Result<SpecAmendments> {
        if intent.completing_services.is_empty() && intent.restarting_services.is_empty() {
            return Ok(SpecAmendments::default());
        }
        let request = GetRequest { stack: spec.name.clone(), ..list_request(Kind::Service) };
        let services: Vec<Service> = match self.list(&request).await {
            Err(error) if error.kind == ErrorKind::NotFound => Vec::new(),
            services => services?,
        };
        Ok(keep_conditions(spec, intent, |name| {
            let name = name.to_string();
            let known = services.iter().find(|service| service.name == name && !service.is_job())?;
            RestartCondition::from_keyword(
                &known.spec.as_ref()?.template.as_ref()?.restart.as_ref()?.condition,
            )
        }))
    }
}

/// Returns the services in the form that the decisions need. The controller has accepted them.
fn convert_services(spec: &StackSpec) -> BTreeMap<String, model::ServiceSpec> {
    model::StackSpec::try_from(spec.clone()).map(|spec| spec.services).unwrap_or_default()
}
