//! `wharf get`: lists objects of one kind, and watches for changes.
//!
//! Most kinds are listed with a `GetRequest`. Routes, certificates and images have calls of their own.

use super::{amounts, filters::Filters, states, watch::watch};
use crate::{
    cli::{Format, Get},
    client::{Client, into_services, list_request},
    failure::{Failure, Result},
    names::{self, ResolvedName},
    output,
    steps::lists::print_list,
};
use std::collections::BTreeSet;
use wharf_model::RUN_STACK;
use wharf_proto::{
    kinds::{CERTIFICATES, JOBS, ROUTES},
    v1::{GetRequest, Kind, Object, Problem, Service, object},
};

/// Lists objects, and watches for changes with `--watch`.
///
/// # Errors
/// If the request fails, or a name is unknown.
pub(crate) async fn get(client: &Client, args: Get) -> Result<()> {
    if args.list.no_headers {
        output::hide_headers();
    }
    match list_or_watch(client, args).await {
        Err(failure) if failure.cause.missing_kind == "service" => {
            Err(explain_removal(client, failure).await)
        }
        result => result,
    }
}

/// Says so if a missing service is being removed: lists still show it, but its name selects nothing.
async fn explain_removal(client: &Client, failure: Failure) -> Failure {
    let services: Vec<Service> = client.list(&list_request(Kind::Service)).await.unwrap_or_default();
    match services.iter().find(|service| service.removing && service.name == failure.cause.missing_name) {
        Some(service) => Failure::not_found(format!("service {} is being removed", service.name)),
        None => failure,
    }
}

async fn list_or_watch(client: &Client, args: Get) -> Result<()> {
    let filters = Filters::resolve(client, &args).await?;
    if [&ROUTES, &CERTIFICATES].contains(&args.kind) {
        if !args.watch {
            return super::routes::list(client, &args, &filters).await;
        }
    } else if args.kind.has_own_call {
        // The only other kind with its own call is images.
        if args.watch || !args.names.is_empty() {
            return Err(Failure::usage(
                "images cannot be selected by name or watched; to list them, use: wharf image ls",
            ));
        }
        return crate::steps::images::list::list_context_registry(client, &args.list).await;
    }
    let kind = args.kind.kind;
    let lists_jobs = *args.kind == JOBS;
    let mut requests = build_requests(client, kind, &args.names, &filters.request).await?;
    if args.watch {
        if lists_jobs {
            return Err(Failure::usage(
                "jobs cannot be watched; to follow their runs, use: wharf events --follow",
            ));
        }
        // A watch follows a single request, so no other request may remain after `pop`.
        return match requests.pop() {
            Some(request) if requests.is_empty() => watch(client, request, args.list.output, &filters).await,
            _ => Err(Failure::usage(
                "--watch accepts the names of several tasks, but only one stack or service",
            )),
        };
    }
    let format = args.list.output.format;
    // The column STATE is only added on a terminal or on request, so that scripts get the columns that they
    // know.
    let shows_states = matches!(format, Format::Table | Format::Wide)
        && !args.stale
        && (output::find_terminal_width().is_some() || filters.has_states());
    let mut objects = fetch(client, &requests).await?;
    if lists_jobs {
        objects.retain(is_job);
    }
    filters.retain(&mut objects, &filters.read_related(client).await?);
    let mut missing_nodes = Vec::new();
    // These values come from the nodes, so they are only requested if they are needed.
    if !args.stale && !objects.is_empty() {
        match kind {
            Kind::Volume if args.list.find_needed_format() != Format::Name => {
                crate::steps::volumes::sizes::add_sizes(client, &mut objects).await;
            }
            Kind::Node | Kind::Service | Kind::Task
                if (format == Format::Wide && !lists_jobs) || args.list.needs_field("used") =>
            {
                missing_nodes = amounts::add_usage(client, kind, &mut objects).await;
            }
            _ => {}
        }
    }
    let objects = output::sort_items(objects, args.list.sort_by.as_ref(), output::to_json)?;
    let to_json = |object: &Object| amounts::to_json_with_gaps(object, &missing_nodes);
    if !args.list.output.columns.is_empty() {
        return output::print_columns(&objects, &args.list.output.columns, to_json);
    }
    if !missing_nodes.is_empty() && matches!(format, Format::Json | Format::Yaml) {
        return output::print_value(&objects.iter().map(to_json).collect::<Result<Vec<_>>>()?, format);
    }
    if lists_jobs {
        let problems = if shows_states { states::read_problems(client).await } else { None };
        return print_jobs(objects, &problems.unwrap_or_default(), format);
    }
    match kind {
        Kind::Service | Kind::Stack if shows_states && !objects.is_empty() => {
            states::print_with_states(client, kind, &objects, format == Format::Wide).await
        }
        Kind::Node if format == Format::Wide && !args.list.no_headers => {
            print_list(&objects, format)?;
            amounts::print_totals(&objects)
        }
        _ => print_list(&objects, format),
    }
}

/// Returns the requests for the objects that the names refer to. `filters` is a request with the user's other
/// options.
///
/// In a list of services or tasks, the name of a stack stands for all its services or tasks. In a list of
/// tasks, the name of a service stands for its tasks. Each such name needs a request of its own.
async fn build_requests(
    client: &Client,
    kind: Kind,
    names: &[String],
    filters: &GetRequest,
) -> Result<Vec<GetRequest>> {
    if !matches!(kind, Kind::Task | Kind::Service) {
        return Ok(vec![GetRequest { names: names.to_vec(), ..filters.clone() }]);
    }
    let mut names_of_kind = Vec::new();
    let mut requests = Vec::new();
    for name in names::resolve(client, names).await? {
        match name {
            ResolvedName::Stack(stack) => {
                // `by_owner` also selects the containers that only name the stack in a label.
                let GetRequest { stack, by_owner, .. } = names::select_stack(filters.kind(), stack);
                requests.push(GetRequest { stack, by_owner, ..filters.clone() });
            }
            ResolvedName::Service(service) if kind == Kind::Task => {
                requests.push(GetRequest { service, ..filters.clone() });
            }
            ResolvedName::Service(name) | ResolvedName::Task(name) => names_of_kind.push(name),
        }
    }
    // The request for directly named objects comes first. If the user has given no names at all, it is the
    // only request, and selects all objects.
    if !names_of_kind.is_empty() || requests.is_empty() {
        requests.insert(0, GetRequest { names: names_of_kind, ..filters.clone() });
    }
    Ok(requests)
}

/// Returns the objects that the requests select. An object that several requests select is returned once.
async fn fetch(client: &Client, requests: &[GetRequest]) -> Result<Vec<Object>> {
    let mut found: Vec<Object> = Vec::new();
    let mut seen = BTreeSet::new();
    for request in requests {
        let objects = client.get(request).await?;
        found.extend(objects.into_iter().filter(|object| seen.insert(object_id(object))));
    }
    Ok(found)
}

/// Returns the id or name that distinguishes an object from others of its kind. Tasks need their id, because
/// the tasks of a slot have the same name.
fn object_id(object: &Object) -> String {
    match &object.object {
        Some(object::Object::Task(task)) => task.id.clone(),
        _ => output::object_name(object),
    }
}

/// Returns whether an object is a job. The containers of `wharf run`, which are in the stack `run`, are none.
fn is_job(object: &Object) -> bool {
    matches!(&object.object, Some(object::Object::Service(service)) if service.is_job() && service.stack != RUN_STACK)
}

fn print_jobs(services: Vec<Object>, problems: &[Problem], format: Format) -> Result<()> {
    if services.is_empty() || !matches!(format, Format::Table | Format::Wide) {
        return print_list(&services, format);
    }
    output::print_line(output::job_table(&into_services(services), problems).render().trim_end())
}
