//! Restarts services.

use crate::{Client, Result, request_id, rollout::list_stack_services};
use std::collections::{BTreeMap, BTreeSet};
use wharf_proto::v1::{RestartServiceRequest, RestartServicesRequest};

impl Client {
    /// Restarts the services with these full names, and does not wait for their tasks. Those of one stack
    /// make one release, in which each service waits for the new tasks of its dependencies. A job with a
    /// schedule runs now instead.
    ///
    /// # Errors
    /// As [`Client::call`], or if the cluster's feature level has no restart of several services.
    pub async fn restart_services(&self, names: &[String]) -> Result<()> {
        self.restart_services_with(names, /* accepts_loss */ false).await
    }

    /// Works as [`Client::restart_services`]. With `accepts_loss`, the restart deletes the own files of tasks
    /// where they fill a disk. Without it, a restart on a full disk is refused.
    ///
    /// # Errors
    /// As [`Client::restart_services`].
    pub async fn restart_services_with(&self, names: &[String], accepts_loss: bool) -> Result<()> {
        let mut stacks: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for name in names {
            let (stack, service) = name.split_once('/').unwrap_or(("", name));
            stacks.entry(stack).or_default().insert(service);
        }
        for (stack, mut services) in stacks {
            let mut jobs = Vec::new();
            if services.len() > 1 {
                for found in list_stack_services(self, stack).await? {
                    let short_name = found.name.split_once('/').unwrap_or_default().1;
                    if found.has_runs() && services.remove(short_name) {
                        jobs.push(found.name);
                    }
                }
            }
            match Vec::from_iter(services).as_slice() {
                [] => {}
                // All feature levels have this call.
                [service] => self.restart_one(format!("{stack}/{service}"), accepts_loss).await?,
                services => self.restart_several(stack, services, accepts_loss).await?,
            }
            for job in jobs {
                self.restart_one(job, accepts_loss).await?;
            }
        }
        Ok(())
    }

    async fn restart_one(&self, service: String, accepts_loss: bool) -> Result<()> {
        let request = RestartServiceRequest { request_id: request_id(), service, accepts_loss };
        self.write(request, |mut api, request| async move { api.restart_service(request).await }).await?;
        Ok(())
    }

    async fn restart_several(&self, stack: &str, services: &[&str], accepts_loss: bool) -> Result<()> {
        self.check_stack_restart_level(stack).await?;
        let services = services.iter().map(ToString::to_string).collect();
        let request = RestartServicesRequest {
            request_id: request_id(),
            stack: stack.to_owned(),
            services,
            accepts_loss,
        };
        self.write(request, |mut api, request| async move { api.restart_services(request).await }).await?;
        Ok(())
    }
}
