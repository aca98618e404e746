//! `wharf get routes` and `wharf get certificates`. A route tells the cluster's HTTP proxies which requests
//! go to a service. The certificates are those for the host names of routes.

use super::{
    filters::{Filters, Related},
    states::{explain_route, read_problems},
};
use crate::{
    cli::{Format, Get},
    client::Client,
    failure::{Failure, Result},
    output::{
        find_terminal_width, fit_rows, print_items, print_line, print_name, print_value, serialize_item,
    },
    steps::routes::{fetch_certificates, fetch_routes},
};
use wharf_problems::find_certificate_problems;
use wharf_proto::{
    kinds::{Described, FromObject, ROUTES},
    v1::{Object, Routes},
};

/// Width at which problems are wrapped without a terminal.
const PROBLEM_WIDTH: usize = 70;

/// Lists routes or certificates.
///
/// # Errors
/// If the request fails, or a name is unknown.
pub(super) async fn list(client: &Client, args: &Get, filters: &Filters) -> Result<()> {
    let stack = args.stack.as_deref().unwrap_or_default();
    if *args.kind == ROUTES {
        list_routes(client, stack, args, filters).await
    } else {
        list_certificates(client, stack, args, filters).await
    }
}

async fn list_routes(client: &Client, stack: &str, args: &Get, filters: &Filters) -> Result<()> {
    let Routes { routes, problems, .. } = fetch_routes(client, stack).await?;
    let mut routes = select(routes, &args.names, filters)?;
    // Only tables are sorted by name. Scripts get the routes in the order in which the proxy tries them.
    if matches!(args.list.output.format, Format::Table | Format::Wide) {
        routes.sort_by(|one, other| (&one.stack, &one.name).cmp(&(&other.stack, &other.name)));
        // If a route reports no problem itself, show the one that `wharf status` has for it.
        let cluster_problems = read_problems(client).await.unwrap_or_default();
        for route in routes.iter_mut().filter(|route| route.problem.is_empty()) {
            route.problem = explain_route(&cluster_problems, &format!("{}/{}", route.stack, route.name));
        }
    }
    print_list(routes, args)?;
    if args.names.is_empty() {
        for problem in &problems {
            eprintln!("warning: {}: {}", problem.service, problem.text);
        }
    }
    Ok(())
}

async fn list_certificates(client: &Client, stack: &str, args: &Get, filters: &Filters) -> Result<()> {
    let mut certificates = fetch_certificates(client).await?.certificates;
    certificates
        .retain(|certificate| stack.is_empty() || certificate.stacks.iter().any(|name| name == stack));
    if matches!(args.list.output.format, Format::Table | Format::Wide) {
        for certificate in certificates.iter_mut().filter(|certificate| certificate.problem.is_empty()) {
            if let Some(problem) = find_certificate_problems(certificate).pop() {
                certificate.problem = format!("{}. {}", problem.title, problem.reason);
            }
        }
    }
    print_list(select(certificates, &args.names, filters)?, args)
}

/// Returns the items with these names, or all items without names, as far as the filters select them. Fails
/// for a name that no item has.
fn select<T: Described + FromObject + Into<Object>>(
    mut items: Vec<T>,
    names: &[String],
    filters: &Filters,
) -> Result<Vec<T>> {
    if let Some(missing) = names.iter().find(|wanted| !items.iter().any(|item| item.name() == **wanted)) {
        return Err(Failure::not_found(format!(
            "{missing} is not in the list; to see all of it, leave out the name"
        )));
    }
    items.retain(|item| names.is_empty() || names.iter().any(|name| item.name() == *name));
    let mut objects = Vec::from_iter(items.into_iter().map(Into::into));
    filters.retain(&mut objects, &Related::default());
    Ok(objects.into_iter().filter_map(T::from_object).collect())
}

fn print_list<T: Described + serde::Serialize>(items: Vec<T>, args: &Get) -> Result<()> {
    print_items(items, &args.list, serialize_item, |items, format| match format {
        Format::Json | Format::Yaml => print_value(&items, format),
        Format::Name => items.iter().try_for_each(|item| print_name(&item.name())),
        Format::Table | Format::Wide if items.is_empty() => {
            eprintln!("no objects found");
            Ok(())
        }
        Format::Table | Format::Wide => {
            let mut table = fit_rows(items.iter().map(T::row), format == Format::Wide);
            if find_terminal_width().is_none() && !args.list.no_headers {
                table.wrap_last_column(PROBLEM_WIDTH);
            }
            print_line(table.render().trim_end())
        }
    })
}
