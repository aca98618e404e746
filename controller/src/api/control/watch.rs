//! Watches: they send the current objects first, and then every change until the client disconnects. A
//! watcher remembers the objects that it has sent and compares them with the current ones. If it falls
//! behind, it compares all objects. So no change is lost, but several may be merged.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use super::{
    ApiResult,
    get::ask_leader,
    selection::{Reader, Selection},
};
use crate::{
    access::{
        ResponseStream,
        gate::Actor,
        views::{Affected, SortKey},
    },
    api::compatibility::check_client,
    core::Core,
    leader::offload,
    replica::Changes,
};
use wharf_proto::v1::{GetRequest, Kind, Object, WatchResponse, watch_response};
use wharf_replicated::state::State;

/// Capacity of the queue of changes to the client. While it is full, the watcher waits and merges changes.
const QUEUE_CAPACITY: usize = 64;
/// Shortest interval between two updates. Changes within it are merged.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);
/// The interval is at least this many times as long as it took to find the last update, so that a watch of a
/// large cluster does not take a whole processor.
const PAUSE_FACTOR: u32 = 3;

pub(super) async fn watch(
    core: &Arc<Core>,
    request: Request<GetRequest>,
) -> ApiResult<ResponseStream<WatchResponse>> {
    check_client(&request)?;
    // Only the leader knows the states of all controllers, so it answers requests for them.
    if let Some(responses) =
        ask_leader(core, &request, |mut leader, request| async move { leader.watch(request).await }).await?
    {
        return Ok(responses.map(|stream| Box::pin(stream) as ResponseStream<WatchResponse>));
    }
    let reader = Reader::Client(Actor::from_extensions(&request)?.rights.clone());
    follow(core, request.into_inner(), reader).await
}

/// Sends the requested objects and their changes, as far as the reader may read them.
pub(super) async fn follow(
    core: &Arc<Core>,
    request: GetRequest,
    reader: Reader,
) -> ApiResult<ResponseStream<WatchResponse>> {
    let stale = request.stale;
    let selection = Selection::from_request(core, request, reader)?;
    let changes = core.published.subscribe();
    let view = if stale { core.published.view() } else { core.read_latest().await? };
    let found = selection.find_first_objects(core, &view.state);
    selection.check_names(&view.state, &found)?;
    let (client, stream) = mpsc::channel(QUEUE_CAPACITY);
    let initial_objects = found.values().cloned().collect();
    let sent = found.into_iter().map(|(key, object)| (key.into_identity(), object)).collect();
    let watcher = Watcher { core: core.clone(), selection, sent, client };
    tokio::spawn(watcher.run(changes, initial_objects, view.index));
    Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
}

/// Error for a client that has disconnected.
struct ClientDisconnected;

/// Watch of one client.
struct Watcher {
    core: Arc<Core>,
    selection: Selection,
    /// Objects as the client has received them, by [`SortKey::into_identity`], which stays the same if an
    /// object is renamed.
    sent: BTreeMap<SortKey, Object>,
    client: mpsc::Sender<Result<WatchResponse, Status>>,
}

impl Watcher {
    /// Sends `initial_objects`, which are the objects as of the log index `index`, and then every change.
    async fn run(mut self, changes: Changes, initial_objects: Vec<Object>, index: u64) {
        let core = self.core.clone();
        let ended = tokio::select! {
            ended = self.follow(changes, initial_objects, index) => ended,
            () = core.stopping.cancelled() => Err(Status::unavailable("this controller is stopping; watch another one")),
            () = wait_for_leader_loss(&core) => {
                Err(Status::unavailable("this controller has lost the leader, so its data may be stale; watch another one"))
            }
        };
        if let Err(status) = ended {
            // Fails only if the client has disconnected.
            let _ = self.client.send(Err(status)).await;
        }
    }

    /// Sends `initial_objects` and then every change. Returns without an error when the client has
    /// disconnected.
    async fn follow(
        &mut self,
        mut changes: Changes,
        initial_objects: Vec<Object>,
        index: u64,
    ) -> Result<(), Status> {
        for object in initial_objects {
            if self.send(watch_response::Change::Added, Some(object), index).await.is_err() {
                return Ok(());
            }
        }
        // Marks the end of the current objects.
        if self.send(watch_response::Change::Bookmark, /* object */ None, index).await.is_err() {
            return Ok(());
        }
        let mut raft_status = self.core.raft.status();
        let includes_controllers = self.selection.filter.kind == Kind::Controller;
        let mut next_update = Instant::now() + UPDATE_INTERVAL;
        loop {
            let mut affected = Affected::default();
            tokio::select! {
                change = changes.next() => match change {
                    Some(change) => self.selection.add_affected(&change, &self.core.published.state(), &mut affected),
                    None => return Err(Status::unavailable("this controller has stopped")),
                },
                // The roles and log indexes of controllers come from Raft, and change without any
                // event.
                Ok(()) = raft_status.changed(), if includes_controllers => affected.everything = true,
                () = self.client.closed() => return Ok(()),
            }
            self.selection.check_caller(&self.core.published.state())?;
            if affected == Affected::default() {
                continue;
            }
            // Debounce: wait, and merge the changes that arrive meanwhile into the same update.
            tokio::time::sleep_until(next_update).await;
            while let Some(change) = changes.try_next() {
                self.selection.add_affected(&change, &self.core.published.state(), &mut affected);
            }
            // The update that follows already contains the current status.
            raft_status.mark_unchanged();
            let Ok(earliest) = self.send_differences(affected).await else { return Ok(()) };
            next_update = earliest;
        }
    }

    /// Sends the differences from the objects that were sent before. Returns the earliest time of the next
    /// update.
    async fn send_differences(&mut self, affected: Affected) -> Result<Instant, ClientDisconnected> {
        let view = self.core.published.view();
        let started = Instant::now();
        // Comparing all objects can take long, and so can converting a service, which counts its tasks.
        // `run_in_place` lets tokio move this thread's other work elsewhere meanwhile.
        let differences = if affected.everything || self.selection.filter.kind == Kind::Service {
            offload::run_in_place(&view.state, || self.find_differences(&view.state, affected))
        } else {
            self.find_differences(&view.state, affected)
        };
        let pause = UPDATE_INTERVAL.max(started.elapsed() * PAUSE_FACTOR);
        for (change, object) in differences {
            self.send(change, Some(object), view.index).await?;
        }
        Ok(Instant::now() + pause)
    }

    /// Returns the changes since the last update, and records them in `sent`. Removals come first, because a
    /// new object may have the name of a removed one.
    fn find_differences(
        &mut self,
        state: &State,
        affected: Affected,
    ) -> Vec<(watch_response::Change, Object)> {
        if affected.everything { self.compare_all(state) } else { self.compare_ids(state, affected.ids) }
    }

    /// Compares all selected objects with those that were sent.
    fn compare_all(&mut self, state: &State) -> Vec<(watch_response::Change, Object)> {
        let mut differences = Vec::new();
        let found = self.selection.find_objects(&self.core, state).into_iter();
        let current: Vec<(SortKey, Object)> =
            found.map(|(key, object)| (key.into_identity(), object)).collect();
        let current_identities: BTreeSet<&SortKey> = current.iter().map(|(identity, _)| identity).collect();
        for (identity, before) in &self.sent {
            // The state keeps only the latest events. When it drops an old one, the client is not
            // informed, because the event did happen.
            if !current_identities.contains(identity) && self.selection.filter.kind != Kind::Event {
                differences.push((watch_response::Change::Removed, before.clone()));
            }
        }
        for (identity, object) in &current {
            differences.extend(find_difference(self.sent.get(identity), object));
        }
        self.sent = current.into_iter().collect();
        differences
    }

    /// Compares only the objects with these ids with those that were sent.
    fn compare_ids(&mut self, state: &State, ids: BTreeSet<u64>) -> Vec<(watch_response::Change, Object)> {
        let mut differences = Vec::new();
        let mut added_or_modified = Vec::new();
        for id in ids {
            let identity = SortKey::from_number(id);
            if let Some(object) = self.selection.find_by_id(state, id) {
                added_or_modified.extend(find_difference(self.sent.get(&identity), &object));
                self.sent.insert(identity, object);
            } else if let Some(gone) = self.sent.remove(&identity) {
                differences.push((watch_response::Change::Removed, gone));
            }
        }
        differences.extend(added_or_modified);
        differences
    }

    async fn send(
        &self,
        change: watch_response::Change,
        object: Option<Object>,
        index: u64,
    ) -> Result<(), ClientDisconnected> {
        let response = WatchResponse { change: change.into(), object, index };
        self.client.send(Ok(response)).await.map_err(|_| ClientDisconnected)
    }
}

/// Returns the change from `before`, the object as the client has received it, to `now`.
fn find_difference(before: Option<&Object>, now: &Object) -> Option<(watch_response::Change, Object)> {
    match before {
        None => Some((watch_response::Change::Added, now.clone())),
        Some(before) if before != now => Some((watch_response::Change::Modified, now.clone())),
        Some(_) => None,
    }
}

/// Waits until no leader has been known for as long as an election may take.
async fn wait_for_leader_loss(core: &Core) {
    let mut leadership = core.leadership.clone();
    loop {
        // An error means that the replica has stopped, so there will be no leader.
        let _ = leadership.wait_for(|current| current.leader.is_none()).await;
        let found = leadership.wait_for(|current| current.leader.is_some());
        match tokio::time::timeout_at(core.leader_timeout.deadline(), found).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) | Err(_) => return,
        }
    }
}
