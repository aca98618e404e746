//! Keeps scheduled jobs in step with the `ofelia.*` labels of a service that a Docker client creates or
//! updates.
//!
//! ofelia is a cron daemon for Docker that is configured with labels. Wharf runs each such job as a service
//! of its own, whose `declared_by` names the labelled service. `JobChanges::plan` compares the labels before
//! and after the request, and `apply` creates, updates and removes the job services. If the labelled service
//! is removed, the cluster itself removes its jobs.

use wharf_compose::job_labels::{
    Labels,
    ofelia::{self, LabelledService, OfeliaJobs},
};
use wharf_model as model;
use wharf_model::ServiceName;
use wharf_proto::v1::{self, RemoveServiceRequest};

use super::write::store_service;
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    ids,
    swarm::{images, references::References, schema::ServiceSpec},
};

/// Changes to the jobs of one service.
#[derive(Default)]
pub(super) struct JobChanges {
    /// New and changed jobs.
    stored: Vec<StoredJob>,
    /// Full names of the jobs whose labels were removed.
    removed: Vec<String>,
    /// Warnings for the user.
    pub(super) warnings: Vec<String>,
}

/// Job that has to be created or updated.
struct StoredJob {
    /// Full name of the job's service.
    name: String,
    spec: v1::ServiceSpec,
    /// Current version of that service, or 0 if it does not exist.
    expected_version: u64,
}

/// Change of a service by a client.
pub(super) struct ServiceChange<'a> {
    /// Full name of the service.
    pub(super) name: &'a str,
    /// Spec that the client has read.
    pub(super) before: &'a ServiceSpec,
    /// Spec that the client wrote.
    pub(super) after: &'a ServiceSpec,
    pub(super) references: &'a References,
}

/// Existing services, for lookups by their short names in the stack of the labelled service.
struct ExistingServices {
    /// Service whose labels declare the jobs.
    labelled: ServiceName,
    services: Vec<v1::Service>,
}

impl ExistingServices {
    async fn read(engine: &Engine, labelled: ServiceName) -> Result<Self, ApiError> {
        let mut services = super::read(engine, Vec::new()).await?;
        services.retain(|service| !service.removing);
        Ok(ExistingServices { labelled, services })
    }

    fn full_name(&self, short_name: &str) -> String {
        format!("{}/{short_name}", self.labelled.stack)
    }

    fn find(&self, short_name: &str) -> Option<&v1::Service> {
        let full_name = self.full_name(short_name);
        self.services.iter().find(|service| service.name == full_name)
    }

    /// Returns whether a service is a job that the labelled service has declared.
    fn is_declared_job(&self, service: &v1::Service) -> bool {
        service.spec.as_ref().is_some_and(|spec| spec.declared_by.as_deref() == Some(&*self.labelled.service))
    }

    /// Returns the jobs in the labels of `spec`, which is one version of the labelled service.
    fn parse_jobs(&self, spec: &ServiceSpec) -> OfeliaJobs {
        // A label can name a container, such as `shop-web-1`, which is resolved to its service. The declared
        // jobs themselves are not candidates.
        let is_candidate =
            |short_name: &str| self.find(short_name).is_some_and(|service| !self.is_declared_job(service));
        let find_service =
            |container: &str| ofelia::find_named_service(&self.labelled.stack, container, is_candidate);
        ofelia::parse(LabelledService {
            name: &self.labelled.service,
            labels: list_labels(spec),
            find_service: &find_service,
        })
    }
}

impl JobChanges {
    /// Compares the jobs in the labels before and after a change. Also removes the labels of the jobs from
    /// `spec`, which is about to be stored, so that ofelia itself does not start them a second time.
    ///
    /// Jobs that `wharf apply` has created appear neither in `before` nor in `after`, so they stay as they
    /// are.
    pub(super) async fn plan(
        engine: &Engine,
        call: &Call,
        change: ServiceChange<'_>,
        spec: &mut v1::ServiceSpec,
    ) -> Result<Self, ApiError> {
        if !has_ofelia_label(change.before) && !has_ofelia_label(change.after) {
            return Ok(JobChanges::default());
        }
        let name: ServiceName = change.name.parse().map_err(ApiError::invalid)?;
        let existing = ExistingServices::read(engine, name).await?;
        let before = existing.parse_jobs(change.before);
        let after = existing.parse_jobs(change.after);
        after.remove_labels(&mut spec.labels);
        after.remove_labels(
            &mut spec.template.get_or_insert_default().container.get_or_insert_default().labels,
        );

        let warnings = after.warnings.iter().map(ToString::to_string).collect();
        let mut changes = JobChanges { warnings, ..JobChanges::default() };
        for short_name in before.jobs.keys().filter(|short_name| !after.jobs.contains_key(*short_name)) {
            // An unrelated service that happens to have the job's name must not be removed.
            if existing.find(short_name).is_some_and(|service| existing.is_declared_job(service)) {
                changes.removed.push(existing.full_name(short_name));
            }
        }
        for (short_name, job) in &after.jobs {
            let stored = existing.find(short_name);
            let has_new_labels = before.jobs.get(short_name) != Some(job);
            // The stored schedule can differ even if the labels are unchanged: before feature level 6, a
            // label with five fields was converted to a different cron expression.
            let stored_cron = stored.and_then(|service| service.schedule()).map(|schedule| &schedule.cron);
            let has_new_cron = stored_cron != job.schedule.as_ref().map(|schedule| &schedule.cron);
            // An unchanged job is not stored again, so that it stays suspended if a user has suspended it.
            if has_new_labels || has_new_cron {
                let job_spec = changes.resolve_names(engine, call, job.clone(), change.references).await?;
                changes.stored.push(StoredJob {
                    name: existing.full_name(short_name),
                    spec: job_spec,
                    expected_version: stored.map_or(0, |service| service.version),
                });
            }
        }
        Ok(changes)
    }

    /// Checks that the network of a job exists, and gives its image the name under which nodes pull it.
    async fn resolve_names(
        &mut self,
        engine: &Engine,
        call: &Call,
        mut job: model::ServiceSpec,
        references: &References,
    ) -> Result<v1::ServiceSpec, ApiError> {
        let container = &mut job.template.container;
        for network in container.networks.keys() {
            references.find_network(network)?;
        }
        // A job with `exec_in` runs its command in a container of another service, so it has no image.
        if container.exec_in.is_none() {
            let found = images::find(engine, call, &container.image).await?;
            container.image = found.name;
            self.warnings.extend(found.warning);
        }
        Ok((&job).into())
    }

    pub(super) async fn apply(self, engine: &Engine) -> Result<(), ApiError> {
        for StoredJob { name, spec, expected_version } in self.stored {
            store_service(engine, name, spec, expected_version).await?;
        }
        for service in self.removed {
            let request = RemoveServiceRequest { request_id: ids::request_id(), service, volumes: false };
            engine.api().remove_service(request).await?;
        }
        Ok(())
    }
}

/// Returns whether a service or its containers have the label without which ofelia ignores them.
fn has_ofelia_label(spec: &ServiceSpec) -> bool {
    list_labels(spec).iter().any(|labels| labels.contains_key("ofelia.enabled"))
}

/// Returns the labels of a service and the labels of its containers.
fn list_labels(spec: &ServiceSpec) -> [&Labels; 2] {
    static NONE: Labels = Labels::new();
    [&spec.labels, spec.task_template.container_spec.as_ref().map_or(&NONE, |container| &container.labels)]
}
