//! Stops, starts and removes stacks, and restarts, scales and updates a service.

use futures::future::join_all;
use maud::html;
use tonic::Status;
use wharf_client::{request_id, stops::Switch};
use wharf_model::RUN_STACK;
use wharf_proto::{
    display::{service_image, strip_digest},
    remarks::list_remarks,
    v1::{
        ApplyStackRequest, GetRequest, Kind, Operation, PlanStackResponse, RemoveStackRequest,
        RestartServiceRequest, ScaleServicesRequest, Service, Stack, StackSpec,
    },
};
use wharf_replicated::access::Action;
use wharf_units::text::clean_message;

use super::{Reply, check_typed_name, parse_number};
use crate::{
    api::{Result, Visitor, list_request},
    compose,
    html::{buttons::render_button, count},
    route::Fields,
    stopping::is_lasting_container,
};

/// Stops or starts a service, the services of a stack, or the containers of a project of Docker Compose.
pub(super) async fn switch(visitor: &Visitor, name: &str, switch: Switch) -> Result<Reply> {
    let client = visitor.client();
    if let Some((stack, service)) = name.split_once('/') {
        client.switch_services(stack, &[service.to_owned()], switch).await?;
    } else {
        let stack: Stack = visitor.find(Kind::Stack, name).await?;
        if stack.undeclared {
            switch_containers(visitor, stack.name, switch).await?;
        } else {
            client.switch_services(&stack.name, &[], switch).await?;
        }
    }
    let verb = if switch == Switch::Start { "Starting" } else { "Stopping" };
    Ok(Reply::done(&format!("{verb} {name}.")))
}

/// Stops or starts the containers that name a stack in a label, except for those of `docker compose run`.
async fn switch_containers(visitor: &Visitor, stack: String, switch: Switch) -> Result<()> {
    let services: Vec<Service> =
        visitor.get(GetRequest { stack, by_owner: true, ..list_request(Kind::Service) }).await?;
    let client = visitor.client();
    let containers = services.iter().filter(|service| is_lasting_container(service));
    let calls: Vec<_> = containers.map(|service| client.switch_container(&service.name, switch)).collect();
    // All calls end before the first error is returned, so that a failure does not cancel the other calls.
    for result in join_all(calls).await {
        result?;
    }
    Ok(())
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
    let findings = compose::pin_images(&visitor.client(), &mut changes, registry).await?;
    if let Some(error) = findings.iter().find(|finding| finding.is_error) {
        return Err(Status::failed_precondition(format!("{}; nothing was changed", error.message)));
    }
    let pinned =
        wharf_client::images::list_images(&mut changes).pop().map(|found| found.container.image.clone());
    let mut text = match pinned.filter(|pinned| *pinned != current_image) {
        Some(pinned) => {
            let plan = visitor.client().plan_changes(&changes, /* show_values */ false).await?;
            let accepts_loss = !form.get("accept-loss").is_empty();
            let warnings = list_warnings(&plan);
            if plan.has_unshown_loss && !accepts_loss {
                let fields = [("name", name), ("image", pinned.as_str()), ("accept-loss", "on")];
                return Ok(ask(&warnings, "set-image", &fields, "Accept the loss, and update"));
            }
            if !warnings.is_empty() && !accepts_loss && form.get("warned").is_empty() {
                let fields = [("name", name), ("image", pinned.as_str()), ("warned", "on")];
                return Ok(ask(&warnings, "set-image", &fields, "Update nevertheless"));
            }
            apply_changes(visitor, changes, version, accepts_loss).await?;
            format!("Updating {name} to {}.{}", strip_digest(&pinned), join_notes(&plan))
        }
        None => format!("{name} has this image already."),
    };
    text.extend(findings.iter().map(|finding| format!(" Warning: {}.", finding.message)));
    Ok(Reply::done(&text))
}

/// Sets the number of tasks of a service, as `wharf scale` does.
pub(super) async fn scale(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let name = form.get("name");
    let replicas: u32 = parse_number(form, "replicas")?;
    let replicas_by_name = [(name.to_owned(), replicas)];
    let operation = Operation { replicas: replicas_by_name.clone().into(), ..Operation::default() };
    let plan = visitor.client().try_plan_operation(operation).await?.unwrap_or_default();
    let fields = [("name", name), ("replicas", form.get("replicas"))];
    if let Some(question) = ask_about(&plan, form, "scale", &fields, "Scale nevertheless") {
        return Ok(question);
    }
    let request = ScaleServicesRequest {
        request_id: request_id(),
        replicas: replicas_by_name.into(),
        accepts_loss: !form.get("accept-loss").is_empty(),
    };
    visitor.api().scale_services(request).await?;
    Ok(Reply::done(&format!("Scaling {name} to {}.{}", count(replicas, "task"), join_notes(&plan))))
}

/// Replaces the tasks of a service, as `wharf restart` does.
pub(super) async fn restart(visitor: &Visitor, form: &Fields) -> Result<Reply> {
    let (client, name) = (visitor.client(), form.get("name"));
    let operation = Operation { restarted: vec![name.to_owned()], ..Operation::default() };
    let plan = client.try_plan_operation(operation).await?.unwrap_or_default();
    if let Some(question) = ask_about(&plan, form, "restart", &[("name", name)], "Restart nevertheless") {
        return Ok(question);
    }
    let request = RestartServiceRequest {
        request_id: request_id(),
        service: name.to_owned(),
        accepts_loss: !form.get("accept-loss").is_empty(),
    };
    visitor.api().restart_service(request).await?;
    let dependents = plan.changes.iter().map(|change| change.service.as_str()).filter(|other| *other != name);
    let names = Vec::from_iter(std::iter::once(name).chain(dependents)).join(", ");
    Ok(Reply::done(&format!("Restarting {names}.{}", join_notes(&plan))))
}

/// Returns the question about the warnings of an operation's plan, unless `form` has the answer.
fn ask_about(
    plan: &PlanStackResponse,
    form: &Fields,
    action: &str,
    fields: &[(&str, &str)],
    label: &str,
) -> Option<Reply> {
    let warnings = list_warnings(plan);
    let consent = if plan.has_unshown_loss { "accept-loss" } else { "warned" };
    let is_answered = !form.get(consent).is_empty() || !form.get("accept-loss").is_empty();
    let fields = Vec::from_iter(fields.iter().copied().chain([(consent, "on")]));
    (!warnings.is_empty() && !is_answered).then(|| ask(&warnings, action, &fields, label))
}

/// Returns the harmless remarks of a plan, each after a space.
fn join_notes(plan: &PlanStackResponse) -> String {
    let notes = list_remarks(plan).into_iter().filter(|remark| !remark.kind.is_harmful());
    Vec::from_iter(notes.map(|remark| format!(" {}: {}.", remark.heading, remark.text))).concat()
}

/// Returns what a user has to read before a plan is carried out.
fn list_warnings(plan: &PlanStackResponse) -> Vec<String> {
    let harmful = list_remarks(plan).into_iter().filter(|remark| remark.kind.is_harmful());
    harmful.map(|remark| format!("{}: {}.", remark.heading, remark.text)).collect()
}

/// Returns the notice with the warnings about an action, and the button that takes it with these `fields`.
fn ask(warnings: &[String], action: &str, fields: &[(&str, &str)], label: &str) -> Reply {
    Reply::Show(html! {
        div #notice role="status" {
            p .bad {
                span { (clean_message(&warnings.join(" "))) " Nothing was changed." }
                button type="button" data-dismiss { "Close" }
            }
            (render_button(action, fields, label, "Go on despite the warnings?"))
        }
    })
}

/// Replaces the specs of some services, if their stack still has this version.
pub(super) async fn apply_changes(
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
