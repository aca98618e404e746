//! Stops and starts services and standalone containers, and waits for the end of tasks.

use crate::{
    Client, Error, Result,
    objects::list_request,
    request_id,
    rollout::{is_final, list_stack_services},
    watch::{Update, Watch},
};
use futures::StreamExt;
use std::{collections::BTreeMap, pin::pin, time::Duration};
use tokio::time::timeout;
use wharf_model::NodeState;
pub use wharf_model::Switch;
use wharf_proto::v1::{
    GetRequest, Kind, Object, Service, StartContainer, StopContainer, SwitchServicesRequest, Task,
    interaction::What, object, server_frame::Frame,
};

/// Services of a stack after a stop or a start.
#[derive(Clone, Debug)]
pub struct Switched {
    /// All services of the stack.
    pub services: Vec<Service>,
    /// Full names of those that the request has stopped or started. A start includes dependencies.
    pub changed: Vec<String>,
}

impl Client {
    /// Stops or starts the `services` of a stack, named within the stack, or all if there are none. It does
    /// not wait for their tasks.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn switch_services(
        &self,
        stack: &str,
        services: &[String],
        switch: Switch,
    ) -> Result<Switched> {
        let before = list_stack_services(self, stack).await?;
        let request = SwitchServicesRequest {
            request_id: request_id(),
            stack: stack.to_owned(),
            services: services.to_vec(),
            start: switch == Switch::Start,
            timeout: find_timeout(switch),
        };
        self.write(request, |mut api, request| async move { api.switch_services(request).await }).await?;
        let services = list_stack_services(self, stack).await?;
        let is_changed = |service: &&Service| {
            before.iter().any(|old| old.id == service.id && (old.stopped == 0) != (service.stopped == 0))
        };
        let changed = services.iter().filter(is_changed).map(|service| service.name.clone()).collect();
        Ok(Switched { services, changed })
    }

    /// Stops or starts the program of a standalone container, and waits for that. `target` is its service or
    /// its task.
    ///
    /// # Errors
    /// As [`Client::call`], or if the program cannot start.
    pub async fn switch_container(&self, target: &str, switch: Switch) -> Result<()> {
        let what = if switch == Switch::Start {
            What::Start(StartContainer::default())
        } else {
            let timeout = find_timeout(switch).map(|millis| i64::try_from(millis).unwrap_or(i64::MAX));
            What::Stop(StopContainer { timeout, ..StopContainer::default() })
        };
        let mut session = self.interact(target, what).await?;
        while let Some(frame) = session.frames.next().await? {
            match frame {
                // After a stop, the code is that of the container's process, so every value means success.
                Frame::Ended(ended) if ended.code == 0 || switch != Switch::Start => return Ok(()),
                Frame::Ended(ended) => return Err(Error::failed(format!("{target}: {}", ended.message))),
                _ => {}
            }
        }
        Err(Error::failed(format!("{target}: the connection to its node was lost")))
    }

    /// Waits until the stopped `services` of a stack, given by their full names, have no task left, except on
    /// nodes that are down. Returns all their tasks. After `wait_timeout`, some of these have not ended.
    ///
    /// # Errors
    /// As [`Client::call`], or if somebody starts one of the services meanwhile.
    pub async fn wait_until_stopped(
        &self,
        stack: &str,
        services: &[String],
        wait_timeout: Duration,
    ) -> Result<Vec<Task>> {
        let watch = |kind| {
            let request = GetRequest { stack: stack.to_owned(), all: true, ..list_request(kind) };
            Watch::new(self, request).updates().map(move |update| (kind, update)).boxed()
        };
        let mut updates = pin!(futures::stream::select(watch(Kind::Service), watch(Kind::Task)));
        let mut tasks: BTreeMap<String, Task> = BTreeMap::new();
        let mut is_listed = false;
        let ended = timeout(wait_timeout, async {
            while let Some((kind, update)) = updates.next().await {
                match update? {
                    Update::Listed => is_listed |= kind == Kind::Task,
                    Update::Set(Object { object: Some(object::Object::Service(service)) })
                        if service.stopped == 0 && !service.removing && services.contains(&service.name) =>
                    {
                        return Err(Error::failed(format!("service {} was started again", service.name)));
                    }
                    Update::Set(Object { object: Some(object::Object::Task(task)) })
                        if services.contains(&task.service) =>
                    {
                        tasks.insert(task.id.clone(), task);
                    }
                    Update::Removed(Object { object: Some(object::Object::Task(task)) }) => {
                        tasks.remove(&task.id);
                    }
                    Update::Set(_) | Update::Removed(_) => {}
                }
                let is_settled = |task: &Task| is_final(task) || task.node_state() == Some(NodeState::Down);
                if is_listed && tasks.values().all(is_settled) {
                    break;
                }
            }
            Ok(())
        });
        ended.await.unwrap_or(Ok(()))?;
        Ok(tasks.into_values().collect())
    }
}

fn find_timeout(switch: Switch) -> Option<u64> {
    match switch {
        Switch::Stop { timeout } => timeout.map(|timeout| timeout.0),
        Switch::Start => None,
    }
}
