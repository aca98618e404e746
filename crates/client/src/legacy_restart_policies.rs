//! Keeps the restart policies of stacks that a client from before feature level 8 has created.
//!
//! The default restart policy of a service depends on its own keys. The older clients gave all services of a
//! file the policy `any` if one of them had Swarm's keys in `deploy`. Before level 7, Wharf's own keys, such
//! as a canary, had the same effect. The same file now gives `on-failure`. Applying it again must neither
//! replace healthy tasks, nor let a server stay down after exit code 0. So existing services keep `any`.

use crate::{Client, ErrorKind, Result, objects::list_request};
use wharf_cluster::{
    keywords::Keyword,
    model::{Condition, RestartCondition, Strategy, TaskState},
};
use wharf_proto::v1::{GetRequest, Kind, PlannedNote, Service, ServiceSpec, StackSpec, Task};

impl Client {
    /// Changes `spec` so that existing services keep the restart policy `any` (see the module's comment).
    /// Call it before [`Client::plan_stack`].
    ///
    /// `completing_services` are the services that have the default policy `on-failure`. For them and for
    /// `has_swarm_keys`, see [`Stack`](crate::apply::Stack).
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn keep_restart_policies(
        &self,
        spec: &mut StackSpec,
        completing_services: &[String],
        has_swarm_keys: bool,
    ) -> Result<()> {
        // In other files, `any` stems from a key such as `restart: always`, which the user has removed.
        let had_other_default = has_swarm_keys || spec.services.values().any(has_wharf_keys);
        if completing_services.is_empty() || !had_other_default {
            return Ok(());
        }
        let request = GetRequest { stack: spec.name.clone(), ..list_request(Kind::Service) };
        let existing: Vec<Service> = match self.list(&request).await {
            Err(error) if error.kind == ErrorKind::NotFound => Vec::new(),
            services => services?,
        };
        for service in existing {
            keep_policy(spec, completing_services, service);
        }
        Ok(())
    }

    /// Returns a warning for each service that has kept the policy `any`, and whose program has ended with
    /// code 0. Docker Compose would not start it again.
    pub(crate) async fn describe_restart_loops(
        &self,
        spec: &StackSpec,
        completing_services: &[String],
    ) -> Result<Vec<PlannedNote>> {
        let mut notes = Vec::new();
        for name in completing_services {
            let policy =
                spec.services.get(name).and_then(|service| service.template.as_ref()?.restart.as_ref());
            if policy.is_none_or(|policy| policy.condition != RestartCondition::Any.keyword()) {
                continue;
            }
            let service = format!("{}/{name}", spec.name);
            let request = GetRequest { service: service.clone(), all: true, ..list_request(Kind::Task) };
            let tasks: Vec<Task> = self.list(&request).await?;
            if tasks.iter().any(|task| task.state() == Some(TaskState::Complete)) {
                let text = "it is started again each time its program ends with code 0, because it keeps its present \
                            restart policy; for a set-up container, set restart: on-failure, and for a server, restart: always";
                notes.push(PlannedNote { service, text: text.to_owned(), is_warning: true });
            }
        }
        Ok(notes)
    }
}

/// Returns whether a service uses one of the keys that Wharf adds to `deploy`.
fn has_wharf_keys(service: &ServiceSpec) -> bool {
    let placement = service.template.as_ref().and_then(|template| template.placement.as_ref());
    service.scale.is_some()
        || service.canary.is_some()
        || !service.parameters.is_empty()
        || placement.is_some_and(|placement| {
            placement.priority != 0
                || !placement.affinities.is_empty()
                || placement.strategy == Strategy::Binpack.keyword()
        })
}

/// Gives a service in `spec` the policy `any`, if the `existing` service has this policy, and the file sets
/// none.
fn keep_policy(spec: &mut StackSpec, completing_services: &[String], existing: Service) {
    let Some((_, name)) = existing.name.split_once('/') else { return };
    let Some(existing_policy) = existing.spec.and_then(|spec| spec.template?.restart) else { return };
    // If other services wait for this one to complete, it gets the new policy, because a service that always
    // restarts never completes.
    let mut dependencies = spec.services.values().filter_map(|service| service.depends_on.get(name));
    let is_awaited = dependencies.any(|dependency| dependency.condition == Condition::Completed.keyword());
    let has_default_policy = completing_services.iter().any(|completing| completing == name);
    if !has_default_policy || is_awaited || existing_policy.condition != RestartCondition::Any.keyword() {
        return;
    }
    let service = spec.services.get_mut(name);
    if let Some(restart) = service.and_then(|service| service.template.as_mut()?.restart.as_mut()) {
        restart.condition = existing_policy.condition;
    }
}
