//! Adds jobs to a stack that its services declare with labels of ofelia, a cron daemon for Docker. Each job
//! becomes a scheduled service, and its labels are removed, so that a running ofelia does not start it a
//! second time.

use anyhow::{Result, bail};

use super::{cluster, compose};

/// Adds the jobs to `stack`. Fails if a job gets the name of another service or job.
pub(super) fn add_jobs(project: &compose::Project, stack: &mut cluster::StackSpec) -> Result<()> {
    for service in project.services.values() {
        let found = project.find_ofelia_jobs(service);
        if let Some(spec) = stack.services.get_mut(&service.name) {
            found.remove_labels(&mut spec.labels);
            found.remove_labels(&mut spec.template.container.labels);
        }
        for (name, job) in found.jobs {
            // ofelia's labels name a network by its full name. If the stack does not declare that network, it
            // is declared as external.
            for network in job.template.container.networks.keys() {
                let external = || cluster::NetworkSpec { external: true, ..cluster::NetworkSpec::default() };
                stack.networks.entry(network.clone()).or_insert_with(external);
            }
            if stack.services.insert(name.clone(), job).is_some() {
                bail!(
                    "services.{}: two jobs in ofelia's labels get the name {name}; rename one of them",
                    service.name
                );
            }
        }
    }
    Ok(())
}
