//! Executes actions: the changes that the buttons and forms of pages request. Each form is posted to the name
//! of its action, such as `scale`. The gRPC API checks the visitor's permissions for each call.

mod notifications;
mod releases;
mod repository;
mod secrets;
mod sources;
mod stacks;
mod updates;
mod users;
mod volumes;

use futures::future::BoxFuture;
use maud::Markup;
use tonic::Status;
use wharf_client::{request_id, stops::Switch};
use wharf_proto::v1::{
    ApproveSourceRequest, DismissNoticeRequest, Kind, PromoteRolloutRequest, RestartServiceRequest,
    SetAvailabilityRequest, SiteCertificateRequest, SourceRequest, Stack, proxy_api_client::ProxyApiClient,
};

use crate::{
    api::{Result, Visitor, list_request},
    compose, drains,
    html::{count, render_notice},
    pages::source,
    route::Fields,
    search::search,
    stopping::STOP,
};

/// Reaction of the page to a finished action.
pub(crate) enum Reply {
    /// Each element of this HTML replaces the element of the page that has the same id.
    Show(Markup),
    /// Opens another page.
    Open(String),
}

impl Reply {
    /// Returns the notice that an action was successful.
    fn done(text: &str) -> Self {
        Reply::Show(render_notice(Ok(text)))
    }
}

/// Executes an action. `registry` is the preferred registry for short image names, from the client context
/// (the saved connection) with which the visitor has opened the console.
pub(crate) fn execute<'a>(
    visitor: &'a Visitor,
    action: &'a str,
    form: &'a Fields,
    registry: Option<&'a str>,
) -> BoxFuture<'a, Result<Reply>> {
    let name = form.get("name");
    match action {
        "find" => Box::pin(async move { search(visitor, name).await.map(Reply::Show) }),
        "check" => Box::pin(compose::check(visitor, form)),
        "compare-file" => Box::pin(compose::compare(visitor, name, registry)),
        "plan" => Box::pin(compose::plan(visitor, form, registry)),
        "apply" => Box::pin(compose::apply(visitor, form, registry)),
        "stop" => Box::pin(stacks::switch(visitor, name, STOP)),
        "start" => Box::pin(stacks::switch(visitor, name, Switch::Start)),
        "remove-stack" => Box::pin(stacks::remove(visitor, form)),
        "plan-undo" => Box::pin(releases::plan_undo(visitor, form)),
        "undo" => Box::pin(releases::undo(visitor, form)),
        "roll-back" => Box::pin(releases::roll_back(visitor, form)),
        "set-image" => Box::pin(stacks::set_image(visitor, form, registry)),
        "scale" => Box::pin(stacks::scale(visitor, form)),
        "restart" => Box::pin(stacks::restart(visitor, form)),
        "plan-drain" => Box::pin(drains::show_plan(visitor, name)),
        "read-plan" => Box::pin(async move { Ok(Reply::Show(source::load_plan(visitor, name).await)) }),
        "list-updates" => Box::pin(updates::list(visitor, name)),
        "check-updates" => Box::pin(updates::check(visitor, name)),
        "plan-update" => Box::pin(updates::plan(visitor, name)),
        "update" => Box::pin(updates::apply(visitor, form)),
        "add-source" => Box::pin(sources::add(visitor, form)),
        "set-source" => Box::pin(sources::change(visitor, form)),
        "renew-source-keys" => Box::pin(sources::renew_keys(visitor, name)),
        "show-webhook" => Box::pin(sources::show_webhook(visitor, name)),
        "remove-source" => Box::pin(sources::remove(visitor, name)),
        "set-repository" => Box::pin(repository::set(visitor, form)),
        "back-up-state" => Box::pin(repository::back_up_state(visitor)),
        "set-volume-backups" => Box::pin(repository::set_volume_backups(visitor, form)),
        "volume-job" => Box::pin(volumes::start_job(visitor, form)),
        "list-copies" => Box::pin(volumes::list_copies(visitor, name)),
        "remove-volume" => Box::pin(volumes::remove(visitor, form)),
        "undelete-volume" => Box::pin(volumes::undelete(visitor, form)),
        "add-secret" => Box::pin(secrets::store(visitor, form, secrets::StoreMode::Create)),
        "replace-secret" => Box::pin(secrets::store(visitor, form, secrets::StoreMode::Replace)),
        "remove-file" => Box::pin(secrets::remove(visitor, form)),
        "add-user" => Box::pin(users::add(visitor, form, registry)),
        "remove-user" => Box::pin(users::remove(visitor, name)),
        "silence" => Box::pin(notifications::set_silence(visitor, form)),
        "add-target" => Box::pin(notifications::add_target(visitor, form)),
        "test-target" => Box::pin(notifications::test_target(visitor, name)),
        "remove-target" => Box::pin(notifications::remove_target(visitor, name)),
        _ => Box::pin(make_call(visitor, action, form)),
    }
}

/// Executes an action that is a single call.
async fn make_call(visitor: &Visitor, action: &str, form: &Fields) -> Result<Reply> {
    let name = form.get("name").to_owned();
    let request_id = request_id();
    let mut api = visitor.api();
    let done = match action {
        "renew" => {
            let request = SiteCertificateRequest { request_id, name: name.clone() };
            ProxyApiClient::new(visitor.transport.clone()).renew_site_certificate(request).await?;
            format!("Requesting a certificate for {name}.")
        }
        // A source is a Git repository from which a stack is deployed.
        "deploy-source" => {
            visitor
                .source_api()
                .deploy_source(SourceRequest { request_id, name: name.clone(), ..Default::default() })
                .await?;
            format!("Fetching the newest commit of {name}.")
        }
        "approve" => {
            let deployment = parse_number(form, "deployment")?;
            let request = ApproveSourceRequest { request_id, name: name.clone(), deployment };
            visitor.source_api().approve_source(request).await?;
            format!("Deploying {name}.")
        }
        // A restart of a job runs it.
        "run" => {
            api.restart_service(RestartServiceRequest {
                request_id,
                service: name.clone(),
                accepts_loss: false,
            })
            .await?;
            format!("Running {name}.")
        }
        "check-images" => {
            visitor.client().list_new_images("", std::time::Duration::ZERO).await?;
            "Asking the registries for new images.".to_owned()
        }
        "dismiss-notice" => {
            api.dismiss_notice(DismissNoticeRequest { request_id, id: form.get("id").to_owned() }).await?;
            "The notice is dismissed.".to_owned()
        }
        "promote" => {
            api.promote_rollout(PromoteRolloutRequest { request_id, service: name.clone() }).await?;
            format!("The update of {name} continues.")
        }
        "set-availability" => {
            let availability = form.get("availability");
            let request = SetAvailabilityRequest {
                request_id,
                node: name.clone(),
                availability: availability.to_owned(),
                is_paced: true,
            };
            // The node's tasks that no other node can run. The change is made anyway, but its notice looks
            // like an error.
            let stranded = api.set_availability(request).await?.into_inner().stranded;
            let warnings = stranded.iter().map(|group| {
                format!(
                    " No other node can run {} of {}: {}.",
                    count(group.tasks, "task"),
                    group.service,
                    group.reason
                )
            });
            let mut text = if availability == "drained" {
                format!("Draining {name}. Its state becomes \"drained\" when its tasks have left.")
            } else {
                format!("Node {name} is {availability}.")
            };
            text.extend(warnings);
            return Ok(Reply::Show(render_notice(if stranded.is_empty() { Ok(&text) } else { Err(&text) })));
        }
        _ => return Err(Status::not_found("there is no such action; load the page again")),
    };
    Ok(Reply::done(&done))
}

/// Names the stacks in a form's field that do not exist, which may be mistyped. Patterns are not checked.
async fn describe_unknown_stacks(visitor: &Visitor, field: &str) -> Result<Option<String>> {
    let mut names: Vec<&str> = field.split([',', ' ']).collect();
    names.retain(|name| !name.is_empty() && !name.contains('*'));
    if !names.is_empty() {
        let stacks: Vec<Stack> = visitor.get(list_request(Kind::Stack)).await?;
        names.retain(|name| stacks.iter().all(|stack| stack.name != *name));
    }
    Ok((!names.is_empty())
        .then(|| format!("there is no stack {} yet; check the spelling", names.join(" or "))))
}

/// Returns the name of the object that an action destroys, if the user has typed it.
fn check_typed_name(form: &Fields) -> Result<&str> {
    let name = form.get("name");
    if !name.is_empty() && form.get("typed") == name {
        Ok(name)
    } else {
        Err(Status::invalid_argument("nothing was removed; type the name to confirm"))
    }
}

pub(crate) fn parse_number<T: std::str::FromStr>(form: &Fields, name: &'static str) -> Result<T> {
    form.get(name)
        .trim()
        .parse()
        .map_err(|_| Status::invalid_argument(format!("{name}: must be a whole number, 0 or more")))
}
