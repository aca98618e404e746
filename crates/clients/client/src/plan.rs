//! Asks the cluster for the plan of a change. The client sends what the user has asked for. The controller
//! decides which images and policies the services keep, and adds all notes.

use crate::{Client, ErrorKind, Result, levels::refuse_old_controllers, project::add_data_digests};
use std::collections::BTreeSet;
use wharf_compose::Project;
use wharf_proto::v1::{Operation, PlanIntent, PlanStackRequest, PlanStackResponse, StackSpec};

/// Plan of a stack, with the spec for which it was made.
#[derive(Clone, Debug)]
pub struct PlannedStack {
    /// Final spec, for [`Client::apply_stack`].
    pub spec: StackSpec,
    /// Effects of applying it.
    pub plan: PlanStackResponse,
}

/// Returns the services with an *outside image*: the files name no digest, and the project does not build it.
/// `spec` must have the images as the files name them.
pub(crate) fn list_outside_services(spec: &wharf_model::StackSpec, project: &Project) -> Vec<String> {
    let builders = project.services.values().filter(|service| service.build.is_some());
    let built: BTreeSet<&String> = builders.map(|service| &service.container.image).collect();
    let outside = spec.services.iter().filter(|(_, service)| {
        let image = &service.template.container.image;
        !image.contains('@') && !built.contains(image)
    });
    outside.map(|(name, _)| name.clone()).collect()
}

impl Client {
    /// Returns what applying a stack would change, and the spec to apply. The plan has the values of
    /// sensitive settings only with `show_values`.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn plan_stack(
        &self,
        spec: &StackSpec,
        intent: &PlanIntent,
        show_values: bool,
    ) -> Result<PlannedStack> {
        let mut spec = spec.clone();
        let mut plan = self.request_stack_plan(&spec, intent, show_values).await?;
        if !plan.undigested_sources.is_empty() {
            add_data_digests(&mut spec, &plan.undigested_sources).await?;
            plan = self.request_stack_plan(&spec, intent, show_values).await?;
        }
        plan.amendments.as_ref().ok_or_else(refuse_old_controllers)?.amend(&mut spec);
        Ok(PlannedStack { spec, plan })
    }

    /// Returns what new specs for some existing services of a stack would change.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn plan_changes(&self, changes: &StackSpec, show_values: bool) -> Result<PlanStackResponse> {
        let (changes, intent) = (Some(changes.clone()), Some(PlanIntent::default()));
        self.request_plan(&PlanStackRequest { changes, intent, show_values, ..PlanStackRequest::default() })
            .await
    }

    /// Returns what scaling or a restart of services of one stack would change.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn plan_operation(&self, operation: Operation) -> Result<PlanStackResponse> {
        self.request_plan(&PlanStackRequest { operation: Some(operation), ..PlanStackRequest::default() })
            .await
    }

    /// Returns the plan of an operation that follows at once, or `None` if it is refused. The operation then
    /// gets its own refusal, which the audit log records, or succeeds at a controller that has no such plans.
    ///
    /// # Errors
    /// If no controller answers.
    pub async fn try_plan_operation(&self, operation: Operation) -> Result<Option<PlanStackResponse>> {
        match self.plan_operation(operation).await {
            Err(error) if error.kind == ErrorKind::Unreachable => Err(error),
            result => Ok(result.ok()),
        }
    }

    async fn request_stack_plan(
        &self,
        spec: &StackSpec,
        intent: &PlanIntent,
        show_values: bool,
    ) -> Result<PlanStackResponse> {
        // A plan needs only the digests of the project's files, so their contents (the chunks) are not sent.
        let mut sent = spec.clone();
        if let Some(project) = &mut sent.project {
            project.chunks.clear();
        }
        let (spec, intent) = (Some(sent), Some(intent.clone()));
        self.request_plan(&PlanStackRequest { spec, intent, show_values, ..PlanStackRequest::default() })
            .await
    }

    async fn request_plan(&self, request: &PlanStackRequest) -> Result<PlanStackResponse> {
        self.call(|mut api| async move { api.plan_stack(request.clone()).await }).await
    }
}
