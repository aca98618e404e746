//! Watches objects: lists the existing ones, then reports every change. Continues at another controller if
//! one fails. The new controller sends a complete list again, from which only the differences are reported.

use crate::{Client, Error, Result, client::add_level, is_transient, retry_delays};
use backon::ExponentialBackoff;
use futures::Stream;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};
use tokio::time::sleep;
use tonic::Streaming;
use wharf_proto::v1::{GetRequest, Object, WatchResponse, object, watch_response::Change};

/// First delay before a broken stream is opened again. It grows while no stream completes its list.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Message of a [`Subscription`].
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all messages are of the large variant")]
pub enum Message {
    /// A stream has begun. It lists all existing objects, then sends a bookmark, and then each change.
    Opened,
    /// Message of the stream.
    Received(WatchResponse),
    /// The stream has ended, possibly with an error.
    Closed(Option<Error>),
}

/// Streams of changes, one after the other. Unlike a [`Watch`], it keeps no objects, so each stream repeats
/// all of them.
pub struct Subscription {
    client: Client,
    request: GetRequest,
    stream: Option<Streaming<WatchResponse>>,
    delays: ExponentialBackoff,
    /// Delay that replaces `delays`.
    interval: Option<Duration>,
    is_first_attempt: bool,
}

impl Subscription {
    /// Returns a subscription to the objects that `request` selects.
    pub fn new(client: &Client, request: GetRequest) -> Self {
        let (client, request) = (client.clone(), add_level(request));
        let delays = retry_delays(RETRY_DELAY);
        Subscription { client, request, stream: None, delays, interval: None, is_first_attempt: true }
    }

    /// Sets a constant delay between two streams.
    #[must_use]
    pub fn with_interval(self, interval: Duration) -> Self {
        Subscription { interval: Some(interval), ..self }
    }

    /// Returns the next message. After an error or the end of a stream, the next call waits, and opens
    /// another stream.
    ///
    /// # Errors
    /// If no stream can be opened.
    pub async fn next(&mut self) -> Result<Message> {
        let Some(stream) = &mut self.stream else {
            if self.is_first_attempt {
                self.is_first_attempt = false;
            } else {
                sleep(self.interval.or_else(|| self.delays.next()).unwrap_or(RETRY_DELAY)).await;
            }
            let request = &self.request;
            self.stream =
                Some(self.client.call(|mut api| async move { api.watch(request.clone()).await }).await?);
            return Ok(Message::Opened);
        };
        let status = match stream.message().await {
            Ok(Some(response)) => {
                // The bookmark ends the initial list. The stream works, so the backoff is reset.
                if response.change() == Change::Bookmark {
                    self.delays = retry_delays(RETRY_DELAY);
                }
                return Ok(Message::Received(response));
            }
            Ok(None) => None,
            Err(status) => Some(status),
        };
        self.stream = None;
        // The controller has closed the stream or has failed, so the next stream prefers another controller.
        if status.as_ref().is_none_or(is_transient) {
            self.client.deprioritize_current().await;
        }
        Ok(Message::Closed(status.map(Error::from)))
    }
}

/// Event of a watch.
#[derive(Debug, Clone, PartialEq)]
pub enum Update {
    /// New or changed object.
    Set(Object),
    /// Removed object.
    Removed(Object),
    /// All objects that existed at the start have been reported.
    Listed,
}

/// Watch of the objects that a request selects.
///
/// # Examples
#[doc = example!("watch")]
pub struct Watch {
    subscription: Subscription,
    objects: KnownObjects,
}

impl Watch {
    /// Returns a watch of the objects that `request` selects.
    pub fn new(client: &Client, request: GetRequest) -> Self {
        Watch { subscription: Subscription::new(client, request), objects: KnownObjects::default() }
    }

    /// Returns the stream of updates. It yields an error if no controller is reachable any more or a
    /// controller rejects the request. The stream never ends: after an error, the next poll tries again.
    pub fn updates(self) -> impl Stream<Item = Result<Update>> + Send {
        futures::stream::unfold(self, |mut watch| async {
            let update = watch.next().await;
            Some((update, watch))
        })
    }

    async fn next(&mut self) -> Result<Update> {
        loop {
            if let Some(update) = self.objects.pending.pop_front() {
                return Ok(update);
            }
            match self.subscription.next().await? {
                Message::Opened => self.objects.start_list(),
                Message::Received(response) => self.objects.apply(response),
                Message::Closed(Some(error)) if !error.status().is_some_and(is_transient) => {
                    return Err(error);
                }
                Message::Closed(_) => {}
            }
        }
    }
}

/// Objects that have been reported, to find the differences after a restart of the watch.
#[derive(Default)]
struct KnownObjects {
    /// Reported objects by key.
    known: BTreeMap<String, Object>,
    /// Keys of the objects in the current stream's initial list; `None` once the list is complete.
    keys_in_list: Option<BTreeSet<String>>,
    /// Set once [`Update::Listed`] has been reported, which only happens for the first stream.
    is_first_list_reported: bool,
    /// Updates that are not returned yet.
    pending: VecDeque<Update>,
}

impl KnownObjects {
    fn start_list(&mut self) {
        self.keys_in_list = Some(BTreeSet::new());
    }

    fn apply(&mut self, response: WatchResponse) {
        let change = response.change();
        // A bookmark marks the end of the initial list.
        if change == Change::Bookmark {
            self.end_list();
            return;
        }
        let Some(object) = response.object else { return };
        let key = object.key();
        if change == Change::Removed {
            self.known.remove(&key);
            self.pending.push_back(Update::Removed(object));
            return;
        }
        if let Some(keys) = &mut self.keys_in_list {
            keys.insert(key.clone());
        }
        if self.known.get(&key) != Some(&object) {
            self.known.insert(key, object.clone());
            self.pending.push_back(Update::Set(object));
        }
    }

    /// Removes the known objects that are missing in the completed list. Events are an exception: old ones
    /// are dropped from the list, which is not reported as a change.
    fn end_list(&mut self) {
        let listed = self.keys_in_list.take().unwrap_or_default();
        let removed: Vec<String> = self.known.keys().filter(|key| !listed.contains(*key)).cloned().collect();
        for object in removed.iter().filter_map(|key| self.known.remove(key)) {
            if !matches!(object.object, Some(object::Object::Event(_))) {
                self.pending.push_back(Update::Removed(object));
            }
        }
        if !self.is_first_list_reported {
            self.is_first_list_reported = true;
            self.pending.push_back(Update::Listed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_proto::v1::Node;

    fn node(id: &str, state: &str) -> Object {
        let node = Node { id: id.to_owned(), state: state.to_owned(), ..Node::default() };
        Object { object: Some(object::Object::Node(node)) }
    }

    fn response(change: Change, object: Option<Object>) -> WatchResponse {
        WatchResponse { change: change.into(), object, index: 1 }
    }

    fn take_updates(objects: &mut KnownObjects) -> Vec<Update> {
        objects.pending.drain(..).collect()
    }

    #[test]
    fn a_restarted_watch_only_reports_differences() {
        let mut objects = KnownObjects::default();
        objects.start_list();
        for id in ["1", "2", "3"] {
            objects.apply(response(Change::Added, Some(node(id, "ready"))));
        }
        objects.apply(response(Change::Bookmark, None));
        let all = ["1", "2", "3"].map(|id| Update::Set(node(id, "ready")));
        assert_eq!(take_updates(&mut objects), [all.to_vec(), vec![Update::Listed]].concat());

        objects.apply(response(Change::Modified, Some(node("1", "down"))));
        assert_eq!(take_updates(&mut objects), [Update::Set(node("1", "down"))]);

        objects.start_list();
        objects.apply(response(Change::Added, Some(node("1", "down"))));
        objects.apply(response(Change::Added, Some(node("2", "down"))));
        objects.apply(response(Change::Bookmark, None));
        assert_eq!(
            take_updates(&mut objects),
            [Update::Set(node("2", "down")), Update::Removed(node("3", "ready"))]
        );

        objects.apply(response(Change::Removed, Some(node("2", "down"))));
        assert_eq!(take_updates(&mut objects), [Update::Removed(node("2", "down"))]);
    }
}
