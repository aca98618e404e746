//! `wharf get routes` and `wharf get certificates`, and the routes that `wharf apply` prints. A route tells
//! the cluster's HTTP proxies which requests go to a service. The certificates are those for the host names
//! of routes.

use super::{
    filters::{Filters, Related},
    states::{explain_route, read_problems},
};
use crate::{
    cli::{Format, Get},
    client::Client,
    failure::{Failure, Result},
    output::{find_terminal_width, fit_rows, print_line, print_name, print_value},
};
use wharf_problems::find_certificate_problems;
use wharf_proto::kinds::{Described, FromObject, ROUTES};
use wharf_proto::v1::{ListRoutesRequest, ListSiteCertificatesRequest, Object, Routes, SiteCertificates};
use wharf_units::text::escape_value;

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
    if matches!(args.output, Format::Table | Format::Wide) {
        routes.sort_by(|one, other| (&one.stack, &one.name).cmp(&(&other.stack, &other.name)));
        // If a route reports no problem itself, show the one that `wharf status` has for it.
        let cluster_problems = read_problems(client).await.unwrap_or_default();
        for route in routes.iter_mut().filter(|route| route.problem.is_empty()) {
            route.problem = explain_route(&cluster_problems, &format!("{}/{}", route.stack, route.name));
        }
    }
    print_list(&routes, args.output)?;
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
    if matches!(args.output, Format::Table | Format::Wide) {
        for certificate in certificates.iter_mut().filter(|certificate| certificate.problem.is_empty()) {
            if let Some(problem) = find_certificate_problems(certificate).pop() {
                certificate.problem = format!("{}. {}", problem.title, problem.reason);
            }
        }
    }
    print_list(&select(certificates, &args.names, filters)?, args.output)
}

pub(crate) async fn fetch_routes(client: &Client, stack: &str) -> Result<Routes> {
    client
        .call_proxy(async |mut api| api.list_routes(ListRoutesRequest { stack: stack.to_owned() }).await)
        .await
}

/// Returns the certificates for host names.
///
/// # Errors
/// If the request fails.
pub(crate) async fn fetch_certificates(client: &Client) -> Result<SiteCertificates> {
    client.call_proxy(async |mut api| api.list_site_certificates(ListSiteCertificatesRequest {}).await).await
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

fn print_list<T: Described + serde::Serialize>(items: &[T], format: Format) -> Result<()> {
    match format {
        Format::Json | Format::Yaml => print_value(&items, format),
        Format::Name => items.iter().try_for_each(|item| print_name(&item.name())),
        Format::Table | Format::Wide if items.is_empty() => {
            eprintln!("no objects found");
            Ok(())
        }
        Format::Table | Format::Wide => {
            let mut table = fit_rows(items.iter().map(T::row), format == Format::Wide);
            if find_terminal_width().is_none() {
                table.wrap_last_column(PROBLEM_WIDTH);
            }
            print_line(table.render().trim_end())
        }
    }
}

/// Prints the URLs of a stack, and what is missing for a browser to trust them.
///
/// # Errors
/// If standard output cannot be written.
pub(crate) async fn print_stack_routes(client: &Client, stack: &str) -> Result<()> {
    // The stack already runs, so the command must not fail because of an older controller or a change of the
    // leader.
    let Ok(Routes { routes, .. }) = fetch_routes(client, stack).await else { return Ok(()) };
    let urls = routes
        .iter()
        .filter(|route| route.problem.is_empty())
        .flat_map(|route| route.urls.iter().map(move |url| (&route.service, url)));
    let urls: std::collections::BTreeSet<_> = urls.collect();
    let Some(width) = urls.iter().map(|(service, _)| service.len()).max() else { return Ok(()) };
    print_line("Routes:")?;
    // An HTTP URL is left out if the service also has it with HTTPS, because it then only redirects there.
    let has_https_twin = |service, url: &String| {
        url.starts_with("http:") && urls.contains(&(service, &url.replacen("http:", "https:", 1)))
    };
    for (service, url) in urls.iter().filter(|(service, url)| !has_https_twin(*service, url)) {
        print_line(&format!("  {service:width$}  {}", escape_value(url)))?;
    }
    let certificates = fetch_certificates(client).await.unwrap_or_default().certificates;
    let used =
        || certificates.iter().filter(|certificate| certificate.stacks.iter().any(|name| name == stack));
    if used().any(|certificate| certificate.issuer == "acme" && certificate.state != "valid") {
        print_line("Not all certificates are there yet; to follow them: wharf get certificates")?;
    }
    if used().any(|certificate| certificate.issuer == "cluster")
        && urls.iter().any(|(_, url)| url.starts_with("https:"))
    {
        print_line(
            "Internal names have certificates of the cluster; to trust them: wharf certificate authority",
        )?;
    }
    Ok(())
}

/// Warns about the routes of other stacks that stop working when some stacks and services are removed.
pub(crate) async fn warn_about_dependent_routes(client: &Client, stacks: &[&str], services: &[&str]) {
    // A removal must not fail because of a warning.
    let Ok(Routes { helpers, .. }) = fetch_routes(client, "").await else { return };
    // A helper is a service that provides a middleware for a route. Group the affected routes by the removed
    // stack or service that they need.
    let mut dependents = std::collections::BTreeMap::<_, std::collections::BTreeSet<_>>::new();
    for helper in helpers.iter().filter(|helper| !stacks.contains(&helper.route_stack.as_str())) {
        let name = if stacks.contains(&helper.stack.as_str()) {
            &helper.stack
        } else if services.contains(&helper.service.as_str()) {
            &helper.service
        } else {
            continue;
        };
        // The controller leaves out the name of a route that the user may not see.
        dependents.entry(name).or_default().insert(match helper.route.as_str() {
            "" => "some that you may not see".to_owned(),
            route => format!("{}/{}", helper.route_stack, escape_value(route)),
        });
    }
    for (name, routes) in dependents {
        let routes = Vec::from_iter(routes).join(", ");
        eprintln!(
            "warning: routes of other stacks need a middleware of {name}, and will answer with 503: {routes}"
        );
    }
}
