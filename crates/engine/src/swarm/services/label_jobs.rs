//! Keeps scheduled jobs in step with the `ofelia.*` labels of a service that a Docker client creates or
//! updates.
//!
//! ofelia is a cron daemon for Docker that is configured with labels. Wharf runs each such job as a service
//! of its own, whose `declared_by` names the labelled service. `JobChanges::plan` compares the labels before
//! and after the request, and `apply` creates, updates and removes the job services. If the labelled service
//! is removed, the cluster itself removes its jobs.

use wharf_cluster::model::{self, ServiceName};
use wharf_compose::job_labels::{
    Labels,
    ofelia::{self, LabelledService, OfeliaJobs},
};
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

impl JobChanges {
    /// Compares the jobs in the labels before and after a change, and removes their labels from `spec`. Jobs
    /// of `wharf apply` are in neither of them, so they stay.
    pub(super) async fn plan(
        engine: &Engine,
        call: &Call,
        change: ServiceChange<'_>,
        spec: &mut v1::ServiceSpec,
    ) -> Result<Self, ApiError> {
        let has_labels = |spec| list_labels(spec).iter().any(|labels| labels.contains_key("ofelia.enabled"));
        if !has_labels(change.before) && !has_labels(change.after) {
            return Ok(JobChanges::default());
        }
        let name: ServiceName = change.name.parse().map_err(ApiError::invalid)?;
        let mut services = super::read(engine, Vec::new()).await?;
        services.retain(|service| !service.removing);
        let to_full_name = |short_name: &str| format!("{}/{short_name}", name.stack);
        let find =
            |short_name: &str| services.iter().find(|service| service.name == to_full_name(short_name));
        let is_own_job = |service: &v1::Service| {
            service.spec.as_ref().is_some_and(|spec| spec.declared_by.as_deref() == Some(&*name.service))
        };
        let is_service = |short_name: &str| find(short_name).is_some_and(|service| !is_own_job(service));
        let find_service = |container: &str| ofelia::find_named_service(&name.stack, container, is_service);
        let parse = |spec| {
            ofelia::parse(LabelledService {
                name: &name.service,
                labels: list_labels(spec),
                find_service: &find_service,
            })
        };
        let before: OfeliaJobs = parse(change.before);
        let after: OfeliaJobs = parse(change.after);
        after.remove_labels(&mut spec.labels);
        after.remove_labels(
            &mut spec.template.get_or_insert_default().container.get_or_insert_default().labels,
        );
        let is_removed = |short_name: &&String| {
            !after.jobs.contains_key(*short_name) && find(short_name).is_some_and(is_own_job)
        };
        let mut changes = JobChanges {
            stored: Vec::new(),
            removed: before
                .jobs
                .keys()
                .filter(is_removed)
                .map(|short_name| to_full_name(short_name))
                .collect(),
            warnings: after.warnings.iter().map(ToString::to_string).collect(),
        };
        for (short_name, job) in &after.jobs {
            let version = find(short_name).map_or(0, |service| service.version);
            // Before feature level 6, the same label with five fields was stored with other times.
            let stored_times =
                find(short_name).and_then(|service| service.schedule()).map(|schedule| &schedule.cron);
            let has_new_times = stored_times != job.schedule.as_ref().map(|schedule| &schedule.cron);
            // An unchanged job is not stored again, so that it stays suspended if a user has suspended it.
            if has_new_times || before.jobs.get(short_name) != Some(job) {
                let job = changes.resolve_names(engine, call, job.clone(), change.references).await?;
                changes.stored.push(StoredJob {
                    name: to_full_name(short_name),
                    spec: job,
                    expected_version: version,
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
        container.networks.keys().try_for_each(|network| references.find_network(network).map(drop))?;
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

/// Returns the labels of a service and the labels of its containers.
fn list_labels(spec: &ServiceSpec) -> [&Labels; 2] {
    static NONE: Labels = Labels::new();
    [&spec.labels, spec.task_template.container_spec.as_ref().map_or(&NONE, |container| &container.labels)]
}
