//! Keeps the restart policies of stacks that a client from before feature level 7 has created.
//!
//! The default restart policy depends on the dialect of a Compose file. The older clients treated a file as a
//! Swarm file if `deploy` had one of Wharf's own keys, such as a canary, so its services got the policy
//! `any`. The same file now gives `on-failure`. Applying it again must neither replace healthy tasks, nor let
//! a server stay down after exit code 0. So existing services keep `any`.

use crate::{Client, ErrorKind, Result, objects::list_request};
use wharf_cluster::{
    keywords::Keyword,
    model::{Condition, RestartCondition, Strategy},
};
use wharf_proto::v1::{GetRequest, Kind, Service, ServiceSpec, StackSpec};

impl Client {
    /// Lets existing services keep restarting after exit code 0, if `deploy` has only Wharf's own keys. Call
    /// it before [`Client::plan_stack`]. For `completing_services`, see [`Stack`](crate::apply::Stack).
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn keep_restart_policies(
        &self,
        spec: &mut StackSpec,
        completing_services: &[String],
    ) -> Result<()> {
        if completing_services.is_empty() || !spec.services.values().any(has_wharf_keys) {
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
}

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

fn keep_policy(spec: &mut StackSpec, completing_services: &[String], existing: Service) {
    let Some((_, name)) = existing.name.split_once('/') else { return };
    let Some(policy) = existing.spec.and_then(|spec| spec.template?.restart) else { return };
    // A service that always restarts would never complete for the services that wait for it.
    let mut dependencies = spec.services.values().filter_map(|service| service.depends_on.get(name));
    let is_awaited = dependencies.any(|dependency| dependency.condition == Condition::Completed.keyword());
    let has_default = completing_services.iter().any(|completing| completing == name);
    if !has_default || is_awaited || policy.condition != RestartCondition::Any.keyword() {
        return;
    }
    let service = spec.services.get_mut(name);
    if let Some(restart) = service.and_then(|service| service.template.as_mut()?.restart.as_mut()) {
        restart.condition = policy.condition;
    }
}
