//! Finds objects of all kinds, and pages, by parts of their names.

use futures::future::join_all;
use maud::{Markup, html};
use wharf_model::ids::TaskId;
use wharf_proto::{
    display::{service_image, strip_digest},
    v1::{GetRequest, Kind, Object, object},
};

use crate::{
    api::{Result, Visitor, list_request},
    html::layout::list_sections,
    route::link,
};

/// Largest number of results that are shown. To see others, the user has to refine the search.
const MAX_RESULTS: usize = 20;
/// Largest number of words of a search or a filter that count.
const MAX_WORDS: usize = 8;
/// Kinds that every search lists. Services, tasks and accounts have their own requests.
const KINDS: [Kind; 9] = [
    Kind::Stack,
    Kind::Node,
    Kind::Route,
    Kind::Source,
    Kind::Volume,
    Kind::Secret,
    Kind::Config,
    Kind::Network,
    Kind::Certificate,
];

/// Object or page that can be found.
struct Entry {
    kind: String,
    name: String,
    /// Further text by which it is found, such as the image of a service.
    detail: String,
    address: String,
}

/// Returns the words of a search or a filter in small letters. A text matches if it contains all of them.
pub(crate) fn split_words(text: &str) -> Vec<String> {
    text.split_whitespace().take(MAX_WORDS).map(str::to_lowercase).collect()
}

/// Renders the results. Without a text, these are the pages.
pub(crate) async fn search(visitor: &Visitor, text: &str) -> Result<Markup> {
    let mut entries = Vec::new();
    if !text.trim().is_empty() {
        entries.extend(read_objects(visitor, text.trim()).await?.into_iter().filter_map(describe));
    }
    entries.extend(list_sections(&visitor.rights).into_iter().map(|(address, name, ..)| Entry {
        kind: "page".to_owned(),
        name: name.to_owned(),
        detail: String::new(),
        address: address.to_owned(),
    }));
    let found = select_matches(entries, &split_words(text));
    Ok(html! {
        div #results {
            ul {
                @for entry in found.iter().take(MAX_RESULTS) {
                    li {
                        a href=(entry.address) {
                            span { strong { (entry.name) } small { (entry.detail) } }
                            span .muted { (entry.kind) }
                        }
                    }
                }
            }
            p .muted .more role="status" {
                @if found.is_empty() { "Nothing has this name." }
                @if found.len() > MAX_RESULTS { "And " (found.len() - MAX_RESULTS) " more." }
            }
        }
    })
}

async fn read_objects(visitor: &Visitor, text: &str) -> Result<Vec<Object>> {
    let mut requests: Vec<GetRequest> = KINDS.into_iter().map(list_request).collect();
    if visitor.rights.is_admin() {
        requests.push(list_request(Kind::Account));
    }
    // There can be a million tasks, so they are not listed. One is looked up only if the text is its whole
    // ID, or looks like its whole name, `STACK/SERVICE.SLOT`. Without the stack, the services tell that name.
    if text.parse::<TaskId>().is_ok() || text.split_once('/').is_some_and(|(_, rest)| rest.contains('.')) {
        requests.push(GetRequest { names: vec![text.to_owned()], ..list_request(Kind::Task) });
    }
    let others: Vec<_> = requests.into_iter().map(|request| visitor.get::<Object>(request)).collect();
    let (services, others) = tokio::join!(
        visitor.get::<Object>(GetRequest { brief: true, ..list_request(Kind::Service) }),
        join_all(others)
    );
    // Only a failure to list the services fails the search, because it means that the cluster does not
    // answer. The other requests can also fail for an unknown task, or for a kind that the leader does not
    // have yet.
    let others: Vec<Object> = others.into_iter().filter_map(Result::ok).flatten().collect();
    let services = services?;
    let lookups: Vec<_> = complete_task_names(&services, text)
        .into_iter()
        .map(|name| visitor.get::<Object>(GetRequest { names: vec![name], ..list_request(Kind::Task) }))
        .collect();
    let tasks = join_all(lookups).await.into_iter().filter_map(Result::ok).flatten();
    Ok(others.into_iter().chain(tasks).chain(services).collect())
}

/// Returns the full names that a text such as `web.2` can mean: one for each stack with that service.
fn complete_task_names(services: &[Object], text: &str) -> Vec<String> {
    let Some((service, slot)) = text.split_once('.') else { return Vec::new() };
    let names = services.iter().map(Object::name);
    let named = names.filter(|name| name.split_once('/').is_some_and(|(_, short)| short == service));
    named.take(MAX_RESULTS).map(|name| format!("{name}.{slot}")).collect()
}

fn describe(found: Object) -> Option<Entry> {
    let name = found.name();
    let own_page = |page| link(page, "name", &name);
    // An object without a page of its own leads to its list, filtered by its name.
    let list = |page| link(page, "filter", &name);
    let entry = |kind: &str, detail: String, address: String| Entry {
        kind: kind.to_owned(),
        name: name.clone(),
        detail,
        address,
    };
    Some(match found.object? {
        object::Object::Stack(_) => entry("stack", String::new(), own_page("stack")),
        object::Object::Service(service) => {
            entry("service", strip_digest(&service_image(&service)).to_owned(), own_page("service"))
        }
        object::Object::Task(task) => entry("task", task.id, link("service", "name", &task.service)),
        object::Object::Node(node) => {
            entry("node", node.description.unwrap_or_default().address, own_page("node"))
        }
        object::Object::Route(route) => entry("route", route.urls.join(" "), own_page("route")),
        object::Object::Source(source) => {
            entry("source", source.settings.unwrap_or_default().url, own_page("source"))
        }
        object::Object::Volume(_) => entry("volume", String::new(), own_page("volume")),
        object::Object::File(file) => entry(&file.kind, String::new(), list("secrets")),
        object::Object::Network(network) => entry("network", network.subnet, list("networks")),
        object::Object::Certificate(certificate) => {
            entry("certificate", certificate.hosts.join(" "), list("routes"))
        }
        object::Object::Account(_) => entry("user", String::new(), list("users")),
        _ => return None,
    })
}

/// Returns the entries that match, those with the most similar names first.
fn select_matches(mut entries: Vec<Entry>, words: &[String]) -> Vec<Entry> {
    entries.retain(|entry| {
        let text = format!("{} {} {}", entry.kind, entry.name, entry.detail).to_lowercase();
        words.iter().all(|word| text.contains(word))
    });
    entries.sort_by_cached_key(|entry| {
        let name = entry.name.to_lowercase();
        // A lower rank is better: the whole name, the name without its stack, a prefix, any part of the name,
        // or only the kind or detail.
        let rank = |word: &String| match word.as_str() {
            word if name == word => 0,
            word if name.rsplit('/').next() == Some(word) => 1,
            word if name.starts_with(word) => 2,
            word if name.contains(word) => 3,
            _ => 4,
        };
        // Among equals, people mostly look for stacks and services.
        (words.iter().map(rank).min(), !matches!(entry.kind.as_str(), "stack" | "service"))
    });
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_words_must_match_and_whole_names_come_first() {
        let find = |text| {
            let all = [
                ("volume", "shop_web", ""),
                ("service", "blog/proxy", "webserver:1"),
                ("route", "shop/web", "https://shop.test"),
                ("service", "shop/web", "nginx:1"),
                ("node", "Web", "10.0.0.1"),
            ];
            let entries = all.map(|(kind, name, detail)| Entry {
                kind: kind.to_owned(),
                name: name.to_owned(),
                detail: detail.to_owned(),
                address: String::new(),
            });
            let found = select_matches(entries.into(), &split_words(text));
            found.into_iter().map(|entry| entry.kind).collect::<Vec<_>>()
        };
        assert_eq!(find("WEB"), ["node", "service", "route", "volume", "service"]);
        assert_eq!(find(" volume  web "), ["volume"]);
        assert_eq!(find("shop.test"), ["route"]);
        assert!(find("nginx blog").is_empty());
    }
}
