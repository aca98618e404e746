//! Graphs of the resources that nodes and services have used, and of the requests of routes.
//!
//! A page is rendered again after each change in the cluster, but reading a history is slow, because it comes
//! from many nodes. So histories are read in the background and cached. A page waits briefly for the first
//! read. Later it gets the cached history at once, while a refresh may be running.

mod chart;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use maud::{Markup, html};
use parking_lot::Mutex;
use tokio::{sync::watch, time::timeout};
use wharf_client::MAX_MESSAGE_BYTES;
use wharf_proto::{
    history::{DAY, HOUR, MINUTE},
    v1::{
        Kind, NodeUse, NodeUseRequest, UsageHistory, UsagePoint, UsageRequest,
        history_api_client::HistoryApiClient,
    },
};
use wharf_replicated::access::Rights;

use crate::{
    api::{Result, Visitor, read_clock},
    route::{Fields, link},
};

/// Value, label and milliseconds of each choice of time. The first is the default.
const RANGES: [(&str, &str, u64); 3] =
    [("hour", "Hour", HOUR), ("day", "Day", DAY), ("week", "Week", 7 * DAY)];
/// Longest time for which a page waits for measurements.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1);
/// Age at which a history is read again.
const REFRESH_AGE: Duration = Duration::from_secs(15);
/// Age up to which the old history is shown during that read.
const MAX_AGE: Duration = Duration::from_secs(60);
/// Largest number of histories in the cache.
const MAX_CACHED: usize = 128;

/// Largest number of points in each series of a summary of all objects, for which a few are enough.
const SUMMARY_POINTS: u32 = 13;
/// Period from which the last usage of replicas is taken.
const RECENT_PERIOD: u64 = 5 * MINUTE;

/// Histories that pages have requested recently, in the order in which their reads began. A request removes
/// those older than `MAX_AGE`, whether or not their page is still open.
static CACHE: Mutex<Vec<CachedGraphs>> = Mutex::new(Vec::new());

/// Object whose graphs a page shows.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    Node(&'a str),
    Service(&'a str),
    /// The graphs of a route also mark the deployments and restarts of its service.
    Route {
        name: &'a str,
        service: &'a str,
    },
}

/// Amounts that an object can use at most; 0 without a limit. Memory and disk are in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Limits {
    pub(crate) nano_cpus: u64,
    pub(crate) memory: u64,
    pub(crate) disk: u64,
}

/// Result of a read; `None` until the nodes have answered.
pub(crate) type Answer = Option<Arc<Result<UsageHistory>>>;

/// Key of the cache: all that a history depends on, besides the current time.
#[derive(Clone, PartialEq)]
struct Selection {
    rights: Rights,
    kind: Kind,
    /// `None` for a summary of all objects.
    name: Option<String>,
    /// Service whose deployments and restarts are marked in the graphs of a route.
    marked_service: Option<String>,
    /// Length of the shown period.
    millis: u64,
    by_replica: bool,
}

struct CachedGraphs {
    selection: Selection,
    requested: Instant,
    answer: watch::Receiver<Answer>,
}

/// Returns the section with the graphs, for a page whose address has the parameter `name`.
pub(crate) async fn load(visitor: &Visitor, query: &Fields, subject: Subject<'_>, limits: Limits) -> Markup {
    let (range, _, millis) =
        RANGES.into_iter().find(|(value, ..)| *value == query.get("range")).unwrap_or(RANGES[0]);
    let (kind, name, marked_service) = match subject {
        Subject::Node(name) => (Kind::Node, name, None),
        Subject::Service(name) => (Kind::Service, name, None),
        Subject::Route { name, service } => (Kind::Route, name, Some(service.to_owned())),
    };
    let selection = Selection {
        rights: visitor.rights.clone(),
        kind,
        name: Some(name.to_owned()),
        marked_service,
        millis,
        by_replica: false,
    };
    let graphs = match wait_for_history(visitor, selection).await.as_deref() {
        Some(Ok(history)) => chart::render_history(kind, history, limits),
        Some(Err(status)) => {
            chart::render_note(&format!("The measurements cannot be read: {}", status.message()))
        }
        None => chart::render_note("The nodes are being asked…"),
    };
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
            (graphs)
        }
    }
}

/// Returns the totals of each route's requests in the last hour, by the route's name. Returns `None` if the
/// history is not read yet, has failed or is incomplete.
pub(crate) async fn load_traffic(visitor: &Visitor) -> Option<BTreeMap<String, UsagePoint>> {
    let rights = visitor.rights.clone();
    let selection = Selection {
        rights,
        kind: Kind::Route,
        name: None,
        marked_service: None,
        millis: HOUR,
        by_replica: false,
    };
    let answer = wait_for_history(visitor, selection).await;
    let history = answer.as_deref()?.as_ref().ok().filter(|history| !history.truncated)?;
    let mut sums = BTreeMap::<String, UsagePoint>::new();
    for series in &history.series {
        let sum = sums.entry(series.name.clone()).or_default();
        for point in &series.points {
            sum.add(point);
        }
    }
    Some(sums)
}

/// Returns the last minutes of each replica of a stack or a service, or without `name` of all.
pub(crate) async fn load_replicas(visitor: &Visitor, name: Option<&str>) -> Answer {
    let selection = Selection {
        rights: visitor.rights.clone(),
        kind: Kind::Service,
        name: name.map(str::to_owned),
        marked_service: None,
        millis: RECENT_PERIOD,
        by_replica: true,
    };
    wait_for_history(visitor, selection).await
}

/// Returns the cached history. If there is none yet, the call that starts the read waits briefly for it.
async fn wait_for_history(visitor: &Visitor, selection: Selection) -> Answer {
    let HistoryRequest { mut answer, is_first_read } = request_graphs(visitor, selection);
    if is_first_read {
        // After a timeout, the read continues, and the next load of the page gets its result.
        let _ = timeout(PAGE_TIMEOUT, answer.changed()).await;
    }
    answer.borrow().clone()
}

struct HistoryRequest {
    answer: watch::Receiver<Answer>,
    /// True if this request has started a read, and no older result can be shown meanwhile.
    is_first_read: bool,
}

/// Returns the cache entry of a history. Starts a read in the background if the entry is missing or older
/// than `REFRESH_AGE`.
fn request_graphs(visitor: &Visitor, selection: Selection) -> HistoryRequest {
    let mut cache = CACHE.lock();
    cache.retain(|cached| cached.requested.elapsed() < MAX_AGE);
    let previous = match cache.iter().position(|cached| cached.selection == selection) {
        Some(index) if cache[index].requested.elapsed() < REFRESH_AGE => {
            return HistoryRequest { answer: cache[index].answer.clone(), is_first_read: false };
        }
        Some(index) => cache.remove(index).answer.borrow().clone(),
        None => None,
    };
    let is_first_read = previous.is_none();
    let (sender, answer) = watch::channel(previous);
    if cache.len() == MAX_CACHED {
        cache.remove(0);
    }
    cache.push(CachedGraphs {
        selection: selection.clone(),
        requested: Instant::now(),
        answer: answer.clone(),
    });
    let visitor = visitor.clone();
    tokio::spawn(async move {
        sender.send_replace(Some(Arc::new(read_history(&visitor, &selection).await)));
    });
    HistoryRequest { answer, is_first_read }
}

async fn read_history(visitor: &Visitor, selection: &Selection) -> Result<UsageHistory> {
    let mut api =
        HistoryApiClient::new(visitor.transport.clone()).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let now = read_clock();
    let select = |kind: Kind, name: Option<&str>| UsageRequest {
        kind: kind.into(),
        names: Vec::from_iter(name.map(str::to_owned)),
        // 0 asks for as many points as possible.
        points: if name.is_some() { 0 } else { SUMMARY_POINTS },
        since: now.saturating_sub(selection.millis),
        by_replica: selection.by_replica,
        ..UsageRequest::default()
    };
    let mut history = api.read_usage(select(selection.kind, selection.name.as_deref())).await?.into_inner();
    if let Some(service) = selection.marked_service.as_deref().filter(|service| !service.is_empty()) {
        history.marks = api.read_usage(select(Kind::Service, Some(service))).await?.into_inner().marks;
    }
    Ok(history)
}

/// Returns what the nodes use now, by their ids. Nodes without a report are missing, and the map is empty if
/// the leader does not answer.
pub(crate) async fn load_node_use(visitor: &Visitor) -> BTreeMap<String, NodeUse> {
    let mut api = HistoryApiClient::new(visitor.transport.clone());
    match timeout(PAGE_TIMEOUT, api.list_node_use(NodeUseRequest {})).await {
        Ok(Ok(response)) => response.into_inner().nodes,
        _ => BTreeMap::new(),
    }
}
