//! Pages. Each reads what it needs and renders it. An open page is loaded again whenever something changes.

pub(crate) mod access;
pub(crate) mod deploy;
mod jobs;
mod lists;
mod logs;
mod nodes;
mod notifications;
pub(crate) mod releases;
pub(crate) mod repository;
mod routes;
mod secrets;
mod service;
mod shell;
pub(crate) mod source;
pub(crate) mod source_settings;
mod stack;
pub(crate) mod stack_frame;
mod start;
mod stores;
mod tasks;
pub(crate) mod updates;
pub(crate) mod volume;

use futures::future::BoxFuture;
use maud::{Markup, html};
use tonic::{Code, Status};
use wharf_proto::{
    kinds::PAGES,
    v1::{GetRequest, Kind},
};
use wharf_units::text::clean_message;

use crate::{
    api::{Result, Visitor, describe_error},
    route::Route,
};

/// Content of a page.
#[derive(Default)]
pub(crate) struct View {
    pub(crate) title: String,
    /// Address of its entry in the navigation; empty for an error.
    pub(crate) section: &'static str,
    pub(crate) content: Markup,
    /// Script of a page that updates itself in its own way, such as the shell. Without one, the page is
    /// loaded again after each change.
    pub(crate) script: Option<&'static str>,
    /// Requests for the objects whose changes cause a new load of the page.
    pub(crate) watches: Vec<GetRequest>,
    /// Ids of the tasks whose CPU and memory it shows.
    pub(crate) measured: Vec<String>,
    pub(crate) retry_hint: RetryHint,
}

/// Expected result of loading a page again.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum RetryHint {
    /// The page may have changed, so it is loaded again as usual.
    #[default]
    Changes,
    /// This controller knows no leader, but another controller may.
    OtherController,
    /// Access is denied. Another attempt would only add an entry to the audit log.
    Nothing,
}

impl View {
    fn new(title: &str, section: &'static str, content: Markup) -> Self {
        View { title: title.to_owned(), section, content, ..View::default() }
    }

    pub(crate) fn from_error(status: &Status) -> Self {
        let (title, retry_hint) = match status.code() {
            Code::NotFound => ("Not found", RetryHint::Changes),
            Code::PermissionDenied | Code::Unauthenticated => ("No access", RetryHint::Nothing),
            Code::Unavailable => ("The cluster does not answer", RetryHint::OtherController),
            _ => ("This page cannot be shown", RetryHint::Changes),
        };
        let content = html! {
            div .card .empty {
                h1 { (title) }
                p .reason { (clean_message(&describe_error(status))) }
                a .button href="./" { "Go to the overview" }
            }
        };
        View { retry_hint, ..View::new(title, "", content) }
    }
}

pub(crate) fn load<'a>(visitor: &'a Visitor, route: &'a Route) -> BoxFuture<'a, Result<View>> {
    let query = &route.query;
    let name = route.query.get("name");
    let filter = route.query.get("filter");
    match route.page.as_str() {
        "" => Box::pin(start::load(visitor)),
        "stacks" => Box::pin(stack::load_list(visitor, filter)),
        "stack" => Box::pin(stack::load(visitor, name, query.get("tab"))),
        "service" => Box::pin(service::load(visitor, query)),
        "source" => Box::pin(source::load(visitor, name)),
        "new-source" => Box::pin(source_settings::load_new(visitor, name)),
        "build" => Box::pin(source::load_build_log(visitor, query)),
        "routes" => Box::pin(routes::load_list(visitor, filter)),
        "route" => Box::pin(routes::load(visitor, query)),
        "jobs" => Box::pin(jobs::load(visitor, filter)),
        "repository" => Box::pin(repository::load(visitor)),
        "updates" => Box::pin(updates::load(visitor, filter)),
        "notifications" => Box::pin(notifications::load(visitor, filter)),
        "logs" => Box::pin(logs::load(visitor, query)),
        "shell" => Box::pin(shell::load(visitor, query.get("task"))),
        "deploy" => Box::pin(deploy::load(visitor, query)),
        "tasks" => Box::pin(tasks::load(visitor, filter)),
        "nodes" => Box::pin(nodes::load_list(visitor, filter)),
        "node" => Box::pin(nodes::load(visitor, query)),
        "volume" => Box::pin(volume::load(visitor, name)),
        "volumes" => Box::pin(stores::load_volumes(visitor, filter)),
        "images" => Box::pin(stores::load_images(visitor, filter)),
        "users" => Box::pin(access::load_users(visitor, filter)),
        "audit" => Box::pin(access::load_audit(visitor, query)),
        // `PAGES` describes the generic lists of other kinds of objects.
        address => match PAGES.iter().find(|page| page.address == address) {
            Some(page) if page.kinds.contains(&Kind::Secret) => {
                Box::pin(secrets::load(visitor, page, filter))
            }
            Some(page) => Box::pin(lists::load(visitor, page, filter)),
            None => Box::pin(std::future::ready(Err(Status::not_found(
                "the console has no page at this address",
            )))),
        },
    }
}

/// Returns the requests for several kinds of objects in one scope.
fn select_kinds(scope: &GetRequest, kinds: &[Kind]) -> Vec<GetRequest> {
    kinds.iter().map(|kind| GetRequest { kind: (*kind).into(), ..scope.clone() }).collect()
}
