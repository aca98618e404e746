//! Events of the Docker Engine API (`GET /events`): what happens to containers, images, networks and volumes.
//!
//! Events have two sources. `watch` follows the cluster's objects, and `changes` derives events such as
//! `start` and `die` from their changes. Request handlers publish the events that leave no trace in the
//! cluster, such as `exec_start`. `stops` orders the events of both sources when a client stops a container.
//! The latest events are kept, so that clients can ask for past ones.

mod changes;
mod stops;
mod watch;

use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::{Arc, Once, atomic::AtomicBool},
    time::Duration,
};

use futures::{Stream, StreamExt, stream};
use http::Method;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::{broadcast, watch as watch_channel};
use tokio_stream::wrappers::BroadcastStream;

use crate::{
    call::Call,
    containers::Container,
    engine::Engine,
    error::ApiError,
    filters::Filters,
    images::{short_name, split_tag},
    reply::{self, Reply},
    route, times,
};

/// Number of past events that are kept, as in Docker.
const MAX_RECENT: usize = 256;
/// Number of events that a slow client can fall behind before it misses some.
const MAX_WAITING: usize = 4096;
/// Longest wait until the watches have read the existing objects. It applies if no controller responds.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// Names of the supported filters.
const FILTERS: [&str; 8] = ["container", "event", "image", "label", "network", "scope", "type", "volume"];
/// Docker's filters for objects that have no events here. They are accepted, but no event matches them.
const OTHER_FILTERS: [&str; 6] = ["config", "daemon", "node", "plugin", "secret", "service"];

/// Type of the object of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Container,
    Image,
    Network,
    Volume,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Kind::Container => "container",
            Kind::Image => "image",
            Kind::Network => "network",
            Kind::Volume => "volume",
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Event {
    kind: Kind,
    action: String,
    id: String,
    attributes: BTreeMap<String, String>,
    /// Nanoseconds since the Unix epoch.
    at: u64,
}

/// Recent events, and their subscribers.
pub(crate) struct Events {
    log: Arc<Log>,
    /// Makes sure that the watches of the cluster's objects are started only once.
    is_started: Once,
}

/// State that the request handlers share with the tokio tasks of `watch`.
struct Log {
    recent: Mutex<VecDeque<Arc<Event>>>,
    subscribers: broadcast::Sender<Arc<Event>>,
    /// Number of the kinds in `watch::KINDS` whose existing objects have been read. Only changes after that
    /// are events.
    listed_kinds: watch_channel::Sender<usize>,
    /// True while a controller reports the changes of containers.
    follows_containers: AtomicBool,
    /// Ids of the containers that clients of this endpoint are stopping. The event `stop` follows their next
    /// `die`.
    stopping: Mutex<HashSet<String>>,
}

impl Default for Events {
    fn default() -> Self {
        let (subscribers, _) = broadcast::channel(MAX_WAITING);
        let log = Log {
            recent: Mutex::default(),
            subscribers,
            listed_kinds: watch_channel::Sender::new(0),
            follows_containers: AtomicBool::new(false),
            stopping: Mutex::default(),
        };
        Events { log: Arc::new(log), is_started: Once::new() }
    }
}

impl Engine {
    /// Starts to watch the objects of the cluster, if that has not happened. It starts with the first
    /// request, because each watch costs the controllers time, and most nodes have no clients of Docker.
    pub(crate) fn start_events(&self) {
        self.events.is_started.call_once(|| watch::spawn(&self.events.log, &self.watch_client, self.node()));
    }
}

impl Events {
    /// Waits until the existing objects are known, so that each later change becomes an event.
    async fn wait_until_listed(&self) {
        let mut listed = self.log.listed_kinds.subscribe();
        // If no controller responds, clients still get the events that the engine itself publishes.
        let _ =
            tokio::time::timeout(LIST_TIMEOUT, listed.wait_for(|count| *count >= watch::KINDS.len())).await;
    }

    /// Publishes an event of a container that only the engine sees, such as a command that is started in it.
    pub(crate) fn publish_container(
        &self,
        action: &str,
        container: &Container,
        attributes: &[(&str, String)],
    ) {
        let mut all = container_attributes(container);
        all.extend(attributes.iter().map(|(name, value)| ((*name).to_owned(), value.clone())));
        self.log.publish(Kind::Container, action, container.id(), all);
    }

    /// Publishes an event of an image.
    pub(crate) fn publish_image(&self, action: &str, id: &str, name: &str) {
        let attributes = BTreeMap::from([("name".to_owned(), name.to_owned())]);
        self.log.publish(Kind::Image, action, id.to_owned(), attributes);
    }

    /// Returns the past events, and a receiver of all later ones.
    fn subscribe(&self) -> (Vec<Arc<Event>>, broadcast::Receiver<Arc<Event>>) {
        // `publish` holds this lock too, so no event is missing or returned twice.
        let recent = self.log.recent.lock();
        (recent.iter().cloned().collect(), self.log.subscribers.subscribe())
    }
}

impl Log {
    fn publish(&self, kind: Kind, action: &str, id: String, attributes: BTreeMap<String, String>) {
        let mut recent = self.recent.lock();
        // Each event has a later time than the previous one, because clients ask for all events after a
        // certain time.
        let last = recent.back().map_or(0, |event| event.at);
        let at = times::now().max(last + 1);
        let event = Arc::new(Event { kind, action: action.to_owned(), id, attributes, at });
        if recent.len() == MAX_RECENT {
            recent.pop_front();
        }
        recent.push_back(event.clone());
        // Fails if there are no subscribers.
        let _ = self.subscribers.send(event);
    }
}

/// Returns the attributes that all events of a container have.
fn container_attributes(container: &Container) -> BTreeMap<String, String> {
    let mut attributes = container.labels();
    attributes.insert("image".to_owned(), container.image());
    attributes.insert("name".to_owned(), container.name());
    attributes
}

impl Event {
    fn to_json(&self) -> Value {
        let mut event = json!({
            "Type": self.kind.name(),
            "Action": self.action,
            "Actor": { "ID": self.id, "Attributes": self.attributes },
            "scope": "local",
            "time": self.at / 1_000_000_000,
            "timeNano": self.at,
        });
        // Clients of older API versions read these fields instead of `Action` and `Actor`.
        if matches!(self.kind, Kind::Container | Kind::Image) {
            event["status"] = json!(self.action);
            event["id"] = json!(self.id);
        }
        if self.kind == Kind::Container {
            event["from"] = json!(self.attributes.get("image"));
        }
        event
    }

    /// Returns whether the event passes all filters. A filter that the request does not have accepts every
    /// event.
    fn matches(&self, filters: &Filters) -> bool {
        // The filter `exec_start` also matches the action `exec_start: ls`.
        let plain_action = self.action.split(':').next().unwrap_or_default();
        let has_action = filters.matches("event", &self.action) || filters.matches("event", plain_action);
        has_action
            && filters.matches("type", self.kind.name())
            && filters.matches("scope", "local")
            && OTHER_FILTERS.iter().all(|filter| !filters.contains(filter))
            && self.matches_object(filters, Kind::Container)
            && self.matches_object(filters, Kind::Network)
            && self.matches_object(filters, Kind::Volume)
            && self.matches_image(filters)
            && filters.matches_labels(&self.attributes)
    }

    /// Applies the filter that is named after `kind`, such as `container=web`. As in Docker, a prefix of the
    /// id or name is enough: `web` also selects `web-1`.
    fn matches_object(&self, filters: &Filters, kind: Kind) -> bool {
        let filter = kind.name();
        if !filters.contains(filter) {
            return true;
        }
        // A task with a `container_name` keeps the name that it has in a swarm.
        let names = ["name", "com.docker.swarm.task.name"].map(|key| self.attributes.get(key));
        let is_named = |prefix: &str| names.iter().flatten().any(|name| name.starts_with(prefix));
        let mut prefixes = filters.values(filter).map(|value| value.trim_start_matches('/'));
        self.kind == kind && prefixes.any(|prefix| self.id.starts_with(prefix) || is_named(prefix))
    }

    /// Applies the filter `image`. It selects the events of an image and of its containers, with or without
    /// the tag.
    fn matches_image(&self, filters: &Filters) -> bool {
        let attribute = if self.kind == Kind::Image { "name" } else { "image" };
        let image = self.attributes.get(attribute).map_or("", String::as_str);
        let (repository, _) = split_tag(image);
        filters.matches("image", image)
            || filters.matches("image", &short_name(repository))
            || filters.matches("image", &self.id)
    }
}

/// Handles `GET /events`.
pub(crate) async fn route(engine: &Arc<Engine>, call: Call) -> Reply {
    if call.method != Method::GET || call.path != "events" {
        return Err(route::not_found());
    }
    let filters = Filters::of(&call)?;
    filters.check(&[&FILTERS[..], &OTHER_FILTERS].concat())?;
    let now = times::now();
    let time = |name: &str| call.param(name).map(|text| times::parse_time(text, now)).transpose();
    let since = time("since")?;
    let until = time("until")?;
    engine.events.wait_until_listed().await;
    Ok(reply::json_stream(select_events(&engine.events, filters, since, until, now)?))
}

/// Returns a stream of past events, followed by new ones. All times are in nanoseconds.
///
/// * With `since`, the past events start at that time.
/// * With only `until`, all past events that are kept are included.
/// * With neither, there are no past events.
///
/// The stream ends at `until`. Without it, the stream ends when the client disconnects.
fn select_events(
    events: &Events,
    filters: Filters,
    since: Option<u64>,
    until: Option<u64>,
    now: u64,
) -> Result<impl Stream<Item = Value> + Send + use<>, ApiError> {
    if let (Some(since), Some(until)) = (since, until)
        && since > until
    {
        return Err(ApiError::invalid("`since` must not be later than `until`"));
    }
    let (recent, receiver) = events.subscribe();
    let earliest_past = match (since, until) {
        (Some(since), _) => since,
        (None, Some(_)) => 0,
        (None, None) => u64::MAX,
    };
    let past = recent.into_iter().filter(move |event| event.at >= earliest_past);
    // A client that is too slow misses events.
    let upcoming = BroadcastStream::new(receiver).filter_map(|event| std::future::ready(event.ok()));
    let remaining = until.map(|until| Duration::from_nanos(until.saturating_sub(now)));
    let end = async move {
        match remaining {
            Some(remaining) => tokio::time::sleep(remaining).await,
            None => std::future::pending().await,
        }
    };
    let all = stream::iter(past).chain(upcoming.take_until(Box::pin(end)));
    Ok(all.filter_map(move |event| {
        let is_selected = until.is_none_or(|until| event.at <= until) && event.matches(&filters);
        std::future::ready(is_selected.then(|| event.to_json()))
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn actions(events: &Events, filters: &str, since: Option<u64>, until: Option<u64>) -> Vec<String> {
        let filters = Filters::parse(filters).unwrap();
        let selected = select_events(events, filters, since, until, times::now()).unwrap();
        selected.map(|event| event["Action"].as_str().unwrap().to_owned()).collect().await
    }

    #[tokio::test]
    async fn past_events_are_selected() {
        let events = Events::default();
        events.publish_image("pull", "sha256:1", "nginx:1");
        events.publish_image("tag", "sha256:1", "app:1");
        events.log.publish(
            Kind::Network,
            "connect",
            "abc".to_owned(),
            [("name".to_owned(), "back-1".to_owned())].into(),
        );
        let now = times::now();
        assert_eq!(actions(&events, "{}", Some(0), Some(now)).await, ["pull", "tag", "connect"]);
        assert_eq!(actions(&events, "{}", None, Some(now)).await.len(), 3);
        assert_eq!(
            actions(&events, r#"{"type":["image"],"event":["tag"]}"#, Some(0), Some(now)).await,
            ["tag"]
        );
        assert_eq!(actions(&events, r#"{"network":["back"]}"#, Some(0), Some(now)).await, ["connect"]);
        assert!(actions(&events, r#"{"network":["ack"]}"#, Some(0), Some(now)).await.is_empty());
        assert_eq!(actions(&events, r#"{"image":["nginx"]}"#, Some(0), Some(now)).await, ["pull"]);
        assert!(actions(&events, "{}", Some(now), Some(now)).await.is_empty());
        assert!(select_events(&events, Filters::default(), Some(2), Some(1), now).is_err());
    }

    #[tokio::test]
    async fn images_are_found_by_their_repository() {
        let events = Events::default();
        let digest = format!("@sha256:{}", "ab".repeat(32));
        for name in [
            format!("app{digest}").as_str(),
            format!("app:1{digest}").as_str(),
            "docker.io/library/app:2",
            "r:5000/app",
        ] {
            events.publish_image(name, "sha256:1", name);
        }
        let now = times::now();
        assert_eq!(actions(&events, r#"{"image":["app"]}"#, None, Some(now)).await.len(), 3);
        assert_eq!(actions(&events, r#"{"image":["r:5000/app"]}"#, None, Some(now)).await, ["r:5000/app"]);
        assert!(actions(&events, r#"{"image":["r"]}"#, None, Some(now)).await.is_empty());
    }

    #[tokio::test]
    async fn new_events_follow_until_the_end() {
        let events = Events::default();
        events.publish_image("old", "sha256:1", "a");
        let until = times::now() + 100_000_000;
        let selected =
            select_events(&events, Filters::default(), Some(times::now()), Some(until), times::now());
        events.publish_image("new", "sha256:1", "a");
        let selected: Vec<Value> = selected.unwrap().collect().await;
        assert_eq!(selected.len(), 1);
        assert_eq!((&selected[0]["status"], &selected[0]["id"]), (&json!("new"), &json!("sha256:1")));
    }

    #[test]
    fn only_the_latest_events_are_kept() {
        let events = Events::default();
        for number in 0..300 {
            events.publish_image("pull", &number.to_string(), "a");
        }
        let (recent, _) = events.subscribe();
        // The first 44 of the 300 events are gone.
        assert_eq!((recent.len(), recent[0].id.as_str()), (MAX_RECENT, "44"));
        assert!(recent.windows(2).all(|pair| pair[0].at < pair[1].at));
    }
}
