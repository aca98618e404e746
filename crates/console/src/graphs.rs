//! Graphs of what nodes, services and routes have used. A page is loaded again after each change, and a history comes from many
//! nodes, so it is read in the background and kept for some seconds.

mod chart;

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use maud::{Markup, html};
use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};
use wharf_cluster::access::Rights;
use wharf_proto::{
    history::{DAY, HOUR},
    v1::{Kind, NodeUse, NodeUseRequest, UsageHistory, UsageRequest, history_api_client::HistoryApiClient},
};

use crate::{
    api::{Result, Visitor, read_clock},
    route::{Fields, link},
};

/// Value, label and milliseconds of each choice of time. The first is the default.
const RANGES: [(&str, &str, u64); 3] =
    [("hour", "Hour", HOUR), ("day", "Day", DAY), ("week", "Week", 7 * DAY)];
/// Longest time for which a page waits.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Age at which graphs are read again, and the age up to which they are shown meanwhile.
const REFRESH_AGE: Duration = Duration::from_secs(15);
const MAX_AGE: Duration = Duration::from_secs(60);
/// Largest number of graphs that are kept.
const MAX_CACHED: usize = 128;

/// Graphs of the open pages, oldest first.
static CACHE: Mutex<Vec<CachedGraphs>> = Mutex::new(Vec::new());

/// Object whose graphs a page shows.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Node(&'a str),
    Service(&'a str),
    /// The graphs of a route have the marks of its service.
    Route {
        name: &'a str,
        service: &'a str,
    },
}

/// All that the graphs depend on, besides the time.
#[derive(Clone, PartialEq)]
struct Selection {
    rights: Rights,
    kind: Kind,
    name: String,
    marked_service: Option<String>,
    millis: u64,
}

struct CachedGraphs {
    selection: Selection,
    requested: Instant,
    html: watch::Receiver<Option<Markup>>,
}

/// Returns the section with the graphs, for a page whose address has the parameter `name`.
pub(crate) async fn load(visitor: &Visitor, query: &Fields, subject: Subject<'_>) -> Markup {
    let (range, _, millis) =
        RANGES.into_iter().find(|(value, ..)| *value == query.get("range")).unwrap_or(RANGES[0]);
    let (kind, name, marked_service) = match subject {
        Subject::Node(name) => (Kind::Node, name, None),
        Subject::Service(name) => (Kind::Service, name, None),
        Subject::Route { name, service } => (Kind::Route, name, Some(service.to_owned())),
    };
    let selection =
        Selection { rights: visitor.rights.clone(), kind, name: name.to_owned(), marked_service, millis };
    let (mut graphs, is_new) = request_graphs(visitor, selection);
    if is_new {
        // After a timeout, the next load of the page has them.
        let _ = timeout(PAGE_TIMEOUT, graphs.changed()).await;
    }
    let graphs = graphs.borrow().clone();
    let address = link("", "name", query.get("name"));
    html! {
        section #history-graphs {
            div .graphs-heading {
                h2 { "Usage" }
                div .actions role="group" aria-label="Time of the graphs" {
                    @for (value, label, _) in RANGES {
                        a .button .primary[value == range] aria-current=[(value == range).then_some("true")]
                            href={ (address) "&range=" (value) "#history-graphs" } { (label) }
                    }
                }
            }
            (graphs.unwrap_or_else(|| chart::render_note("The nodes are being asked…")))
        }
    }
}

/// Returns the latest graphs, and starts to read them if they are old. Also returns whether this is the first request for them.
fn request_graphs(visitor: &Visitor, selection: Selection) -> (watch::Receiver<Option<Markup>>, bool) {
    let mut cache = CACHE.lock();
    cache.retain(|cached| cached.requested.elapsed() < MAX_AGE);
    let previous = match cache.iter().position(|cached| cached.selection == selection) {
        Some(index) if cache[index].requested.elapsed() < REFRESH_AGE => {
            return (cache[index].html.clone(), false);
        }
        Some(index) => cache.remove(index).html.borrow().clone(),
        None => None,
    };
    let is_new = previous.is_none();
    let (sender, html) = watch::channel(previous);
    if cache.len() == MAX_CACHED {
        cache.remove(0);
    }
    cache.push(CachedGraphs { selection: selection.clone(), requested: Instant::now(), html: html.clone() });
    let visitor = visitor.clone();
    tokio::spawn(async move {
        let graphs = match read_history(&visitor, &selection).await {
            Ok(history) => chart::render_history(selection.kind, &history),
            Err(status) => {
                chart::render_note(&format!("The measurements cannot be read: {}", status.message()))
            }
        };
        sender.send_replace(Some(graphs));
    });
    (html, is_new)
}

async fn read_history(visitor: &Visitor, selection: &Selection) -> Result<UsageHistory> {
    let mut api = HistoryApiClient::new(visitor.transport.clone());
    let now = read_clock();
    let select = |kind: Kind, name: &str| UsageRequest {
        kind: kind.into(),
        names: vec![name.to_owned()],
        since: now.saturating_sub(selection.millis),
        ..UsageRequest::default()
    };
    let mut history = api.read_usage(select(selection.kind, &selection.name)).await?.into_inner();
    if let Some(service) = selection.marked_service.as_deref().filter(|service| !service.is_empty()) {
        history.marks = api.read_usage(select(Kind::Service, service)).await?.into_inner().marks;
    }
    Ok(history)
}

/// Returns what the nodes use now, by their ids. Those that have not reported it are missing, and all if the leader does not answer.
pub(crate) async fn load_node_use(visitor: &Visitor) -> BTreeMap<String, NodeUse> {
    let mut api = HistoryApiClient::new(visitor.transport.clone());
    match timeout(PAGE_TIMEOUT, api.list_node_use(NodeUseRequest {})).await {
        Ok(Ok(response)) => response.into_inner().nodes,
        _ => BTreeMap::new(),
    }
}
