//! Reads routes and certificates, and prints the routes of a stack.

use crate::{client::Client, failure::Result, output::print_line};
use std::collections::{BTreeMap, BTreeSet};
use wharf_proto::v1::{
    GetProxyRequest, ListRoutesRequest, ListSiteCertificatesRequest, ProxyDescription, Route, Routes,
    SiteCertificates,
};
use wharf_units::text::escape_value;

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

/// Prints the URLs of a stack, and what is missing for a browser to trust them.
///
/// # Errors
/// If standard output cannot be written.
pub(crate) async fn print_stack_routes(client: &Client, stack: &str) -> Result<()> {
    print_routes(client, stack, fetch_routes(client, stack).await).await
}

/// Works as [`print_stack_routes`], with the result of [`fetch_routes`].
///
/// # Errors
/// If standard output cannot be written.
pub(crate) async fn print_routes(client: &Client, stack: &str, fetched: Result<Routes>) -> Result<()> {
    // The stack already runs, so the command must not fail because of a change of the leader.
    let Ok(Routes { routes, .. }) = fetched else { return Ok(()) };
    let urls = list_urls(&routes);
    let Some(width) = urls.iter().map(|(service, _)| service.len()).max() else { return Ok(()) };
    print_line("Routes:")?;
    for (service, url) in &urls {
        print_line(&format!("  {service:width$}  {}", escape_value(url)))?;
    }
    let certificates = fetch_certificates(client).await.unwrap_or_default().certificates;
    let mut used =
        certificates.iter().filter(|certificate| certificate.stacks.iter().any(|name| name == stack));
    if used.any(|certificate| certificate.issuer == "acme" && certificate.state != "valid") {
        print_line("Not all certificates are there yet; to follow them: wharf get certificates")?;
    }
    Ok(())
}

/// Returns the URLs of the working routes, each with its service. A name that only redirects, such as that
/// with `www`, follows the service's other names.
fn list_urls(routes: &[Route]) -> Vec<(&str, &str)> {
    let mut redirects = BTreeMap::new();
    for route in routes.iter().filter(|route| route.problem.is_empty()) {
        for url in &route.urls {
            *redirects.entry((route.service.as_str(), url.as_str())).or_insert(true) &= route.redirects;
        }
    }
    // An HTTP URL is left out if the service also has it with HTTPS, because it then only redirects there.
    let has_https_twin = |(service, url): &(&str, &str)| {
        url.strip_prefix("http:").is_some_and(|rest| {
            let twin = format!("https:{rest}");
            redirects.keys().any(|(other, url)| other == service && *url == twin)
        })
    };
    let mut urls = Vec::from_iter(redirects.keys().copied().filter(|entry| !has_https_twin(entry)));
    urls.sort_by_key(|entry| (entry.0, redirects[entry]));
    urls
}

/// Warns about the routes of other stacks that stop working when some stacks and services are removed.
pub(crate) async fn warn_about_dependent_routes(client: &Client, stacks: &[&str], services: &[&str]) {
    // A removal must not fail because of a warning.
    let Ok(Routes { helpers, .. }) = fetch_routes(client, "").await else { return };
    // A helper is a service that provides a middleware for a route. Group the affected routes by the removed
    // stack or service that they need.
    let mut dependents = BTreeMap::<_, BTreeSet<_>>::new();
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

pub(crate) async fn fetch_proxy(client: &Client) -> Result<ProxyDescription> {
    client.call_proxy(async |mut api| api.get_proxy(GetProxyRequest {}).await).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_only_redirects_is_listed_last() {
        let routes =
            [("https://www.zoo.test", true), ("http://zoo.test", false), ("https://zoo.test", false)];
        let routes = routes.map(|(url, redirects)| Route {
            service: "zoo/web".to_owned(),
            urls: vec![url.to_owned()],
            redirects,
            ..Route::default()
        });
        assert_eq!(
            list_urls(&routes),
            [("zoo/web", "https://zoo.test"), ("zoo/web", "https://www.zoo.test")]
        );
    }
}
