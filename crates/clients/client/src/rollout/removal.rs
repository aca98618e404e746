//! Waits until removed services no longer exist.

use super::{Progress, Report, Scope, status::service_status};
use crate::{
    Client, Error, Result,
    watch::{Update, Watch},
};
use futures::StreamExt;
use std::{collections::BTreeMap, pin::pin, time::Duration};
use tokio::time::timeout;
use wharf_proto::v1::{Kind, Object, Service, object};

/// Waits until the services of a scope, which are being removed, no longer exist. `description` names them in
/// the error message.
///
/// # Errors
/// If a service is created again in the meantime, or the timeout expires.
pub async fn wait_until_removed(
    client: &Client,
    scope: &Scope,
    description: &str,
    wait_timeout: Duration,
    report: Report<'_>,
) -> Result<()> {
    let mut updates = pin!(Watch::new(client, scope.request(Kind::Service)).updates());
    let mut remaining: BTreeMap<String, Service> = BTreeMap::new();
    let mut is_listed = false;
    let removed = timeout(wait_timeout, async {
        while let Some(update) = updates.next().await {
            match update? {
                Update::Listed => is_listed = true,
                // If the scope names no services, the whole stack is being removed.
                Update::Set(Object { object: Some(object::Object::Service(service)) })
                    if scope.expected_services().is_empty()
                        || scope.expected_services().contains(&service.name) =>
                {
                    if !service.removing {
                        return Err(Error::failed(format!("service {} was created again", service.name)));
                    }
                    // The status of a service that is being removed does not depend on its tasks.
                    report(Progress::Status(&service, &service_status(&service, &[], |_| false)));
                    remaining.insert(service.id.clone(), *service);
                }
                Update::Removed(Object { object: Some(object::Object::Service(service)) }) => {
                    if remaining.remove(&service.id).is_some() {
                        report(Progress::Removed(&service.name));
                    }
                }
                Update::Set(_) | Update::Removed(_) => {}
            }
            // Before all existing services are listed, `remaining` may be empty although some still exist.
            if is_listed && remaining.is_empty() {
                return Ok(());
            }
        }
        Ok(())
    });
    let removed = removed.await;
    removed.unwrap_or_else(|_| {
        let names: Vec<&str> = remaining.values().map(|service| service.name.as_str()).collect();
        let names = names.join(", ");
        Err(Error::failed(format!(
            "{description} is not removed yet: tasks of {names} remain (see wharf get tasks --all)"
        )))
    })
}
