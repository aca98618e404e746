//! Stops, starts and removes stacks, and changes the image of a service.

use futures::future::join_all;
use maud::html;
use tonic::Status;
use wharf_client::request_id;
use wharf_cluster::{access::Action, model::RUN_STACK};
use wharf_proto::{
    display::{service_image, strip_digest},
    plans::describe_unshown_losses,
    remarks::list_remarks,
    v1::{
        ApplyStackRequest, GetRequest, Kind, RemoveStackRequest, Service, Stack, StackSpec, StartContainer,
        StopContainer, Task, interaction::What, server_frame::Frame,
    },
};
use wharf_units::text::clean_message;

use super::{Reply, check_typed_name};
use crate::{
    api::{Result, Visitor, list_request},
    compose,
    html::buttons::render_button,
    route::Fields,
    stopping::{Switch, is_lasting_container},
};

/// Stops or starts the services of a stack, or the containers of a project of Docker Compose.
pub(super) async fn switch(visitor: &Visitor, name: &str, switch: Switch) -> Result<Reply> {
    // The stack's version is read before the services, so that `apply_changes` detects a change in between.
    let stack: Stack = visitor.find(Kind::Stack, name).await?;
    // `by_owner` includes the containers that name the stack only in a label.
    let scope = GetRequest { stack: stack.name.clone(), by_owner: true, ..list_request(Kind::Service) };
    let services: Vec<Service> = visitor.get(scope.clone()).await?;
    // An undeclared stack has no Compose file in the cluster. It consists of standalone containers, such as
    // the containers of `docker compose`.
    if stack.undeclared {
        let tasks: Vec<Task> =
            visitor.get(GetRequest { kind: Kind::Task.into(), all: true, ..scope }).await?;
        switch_containers(visitor, &services, &tasks, switch).await?;
    } else {
        switch_services(visitor, stack, &services, switch).await?;
    }
    Ok(Reply::done(&match switch {
        Switch::Stop => format!("Stopping {name}."),
        Switch::Start => format!("Starting {name}."),
    }))
}

/// Changes the specs of a stack's services so that they stop or start (see `stopping.rs`).
async fn switch_services(
    visitor: &Visitor,
    stack: Stack,
    services: &[Service],
    switch: Switch,
) -> Result<()> {
    let changed = services.iter().filter_map(|service| {
        let (_, short_name) = service.name.split_once('/')?;
        Some((short_name.to_owned(), switch.change_spec(service)?))
    });
    let changes = StackSpec { name: stack.name, services: changed.collect(), ..StackSpec::default() };
    if changes.services.is_empty() {
        return Ok(());
    }
    // A controller with a lower feature level would silently drop the settings that it does not know.
    visitor.client().check_stack_level(&changes).await?;
    apply_changes(visitor, changes, stack.version, /* accepts_loss */ false).await
}

/// Stops or starts standalone containers concurrently, except for the containers of `docker compose run`.
/// Each container is represented by one of `services` and its task.
async fn switch_containers(
    visitor: &Visitor,
    services: &[Service],
    tasks: &[Task],
    switch: Switch,
) -> Result<()> {
    let is_chosen = |task: &&Task| {
        services.iter().any(|service| service.id == task.service_id && is_lasting_container(service))
    };
    let calls: Vec<_> =
        tasks.iter().filter(is_chosen).map(|task| switch_container(visitor, task, switch)).collect();
    // All calls end before the first error is returned, so that a failure does not cancel the other calls.
    for result in join_all(calls).await {
        result?;
    }
    Ok(())
}

async fn switch_container(visitor: &Visitor, task: &Task, switch: Switch) -> Result<()> {
    let what = match switch {
        Switch::Stop => What::Stop(StopContainer::default()),
        Switch::Start => What::Start(StartContainer::default()),
    };
    let mut session = visitor.client().interact(&task.id, what).await?;
    while let Some(frame) = session.frames.next().await? {
        match frame {
            // After a stop, the code is the exit code of the container's process, so every value means
            // success.
            Frame::Ended(ended) if ended.code == 0 || switch == Switch::Stop => return Ok(()),
            Frame::Ended(ended) => {
                return Err(Status::failed_precondition(format!("{}: {}", task.name, ended.message)));
            }
            _ => {}
        }
    }
    Err(Status::unavailable(format!("{}: the connection to node {} was lost", task.name, task.node)))
}

pub(super) async fn remove(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let stack = check_typed_name(form)?.to_owned();
    visitor
        .api()
        .remove_stack(RemoveStackRequest { request_id: request_id(), stack, removes_data: false })
        .await?;
    Ok(Reply::Open("stacks".to_owned()))
}

/// Changes the image of a service, as `wharf update --image` does. `registry` is the preferred registry for a
/// short image name.
pub(super) async fn set_image(visitor: &Visitor, form: &Fields, registry: Option<&str>) -> Result<Reply> {
    let name = form.get("name");
    let image = form.get("image").trim();
    // `RUN_STACK` collects the containers that were started without a Compose file.
    let (stack, short_name) = name
        .split_once('/')
        .filter(|(stack, _)| *stack != RUN_STACK)
        .ok_or_else(|| Status::invalid_argument(format!("{name} is not a service of a stack")))?;
    visitor.rights.check(Action::Deploy, stack).map_err(|refusal| Status::permission_denied(refusal.0))?;
    if image.is_empty() {
        return Err(Status::invalid_argument("image: is empty; enter a name such as nginx:1.27"));
    }
    let version = visitor.find::<Stack>(Kind::Stack, stack).await?.version;
    let service: Service = visitor.find(Kind::Service, name).await?;
    let current_image = service_image(&service);
    let services = [(short_name.to_owned(), service.spec.unwrap_or_default())].into();
    let mut changes = StackSpec { name: stack.to_owned(), services, ..StackSpec::default() };
    for found in wharf_client::images::list_images(&mut changes) {
        image.clone_into(&mut found.container.image);
    }
    // Resolve the tag to a digest, so that the comparison below also notices a new image under the same tag.
    let findings = compose::pin_images(visitor, &mut changes, registry).await?;
    if let Some(error) = findings.iter().find(|finding| finding.is_error) {
        return Err(Status::failed_precondition(format!("{}; nothing was changed", error.message)));
    }
    let pinned =
        wharf_client::images::list_images(&mut changes).pop().map(|found| found.container.image.clone());
    let mut text = match pinned.filter(|pinned| *pinned != current_image) {
        Some(pinned) => {
            let plan = visitor.client().plan_changes(&changes, /* show_values */ false).await?;
            let accepts_loss = !form.get("accept-loss").is_empty();
            if plan.has_unshown_loss && !accepts_loss {
                return Ok(ask_for_loss(name, &pinned, &describe_unshown_losses(&plan)));
            }
            apply_changes(visitor, changes, version, accepts_loss).await?;
            let mut text = format!("Updating {name} to {}.", strip_digest(&pinned));
            text.extend(
                list_remarks(&plan).iter().map(|remark| format!(" {}: {}.", remark.heading, remark.text)),
            );
            text
        }
        None => format!("{name} has this image already."),
    };
    text.extend(findings.iter().map(|finding| format!(" Warning: {}.", finding.message)));
    Ok(Reply::done(&text))
}

/// Returns the notice about the losses that a pinned image would bring, with the button that accepts them.
fn ask_for_loss(service: &str, image: &str, losses: &str) -> Reply {
    let fields = [("name", service), ("image", image), ("accept-loss", "on")];
    let question = format!("Update {service} although it loses data?");
    Reply::Show(html! {
        div #notice role="status" {
            p .bad {
                span { (clean_message(losses)) ". Nothing was changed." }
                button type="button" data-dismiss { "Close" }
            }
            (render_button("set-image", &fields, "Accept the loss, and update", &question))
        }
    })
}

/// Replaces the specs of some services, if their stack still has this version.
async fn apply_changes(
    visitor: &Visitor,
    changes: StackSpec,
    version: u64,
    accepts_loss: bool,
) -> Result<()> {
    let request = ApplyStackRequest {
        request_id: request_id(),
        expected_version: Some(version),
        changes: Some(changes),
        accepts_loss,
        ..ApplyStackRequest::default()
    };
    visitor.api().apply_stack(request).await.map(drop)
}
