//! Clients, such as `docker run`, that attach to the program of a standalone container. If they attach before
//! the program starts, they wait for it, and receive its output from the first byte.

use tokio::sync::oneshot;
use wharf_model::ids::TaskId;
use wharf_runtime::api::AttachOptions;
use wharf_runtime::interactive::Streams;

use super::requests::StartFailure;
use crate::worker::Worker;

/// Result of a start for a client that waited for it.
type AttachResult = Result<Streams, StartFailure>;

/// Clients of a container.
#[derive(Default)]
pub(super) struct Clients {
    /// Set while the program runs, so that clients can attach at once.
    is_running: bool,
    /// Clients that wait for the next start.
    waiting: Vec<WaitingClient>,
}

struct WaitingClient {
    options: AttachOptions,
    streams: oneshot::Sender<AttachResult>,
}

impl Clients {
    pub(super) fn new(is_running: bool) -> Self {
        Clients { is_running, waiting: Vec::new() }
    }
}

/// Registration of a client.
pub(crate) enum Registration {
    /// The program runs: attach to it now.
    Running,
    /// The program does not run. The receiver gets the streams of the next start, or an error if the
    /// container is removed.
    Waiting(oneshot::Receiver<AttachResult>),
}

impl Worker {
    /// Registers a client of a standalone container. Returns `None` if the container does not exist.
    pub(crate) fn register_client(&self, task: TaskId, options: AttachOptions) -> Option<Registration> {
        let mut tasks = self.tasks.lock();
        let clients = &mut tasks.get_mut(&task)?.clients;
        if clients.is_running {
            return Some(Registration::Running);
        }
        // Clients that have disconnected do not wait any more.
        clients.waiting.retain(|client| !client.streams.is_closed());
        let (streams, receiver) = oneshot::channel();
        clients.waiting.push(WaitingClient { options, streams });
        Some(Registration::Waiting(receiver))
    }

    /// Returns whether clients wait for a container's start.
    pub(super) fn has_waiting_clients(&self, task: TaskId) -> bool {
        self.tasks.lock().get(&task).is_some_and(|entry| !entry.clients.waiting.is_empty())
    }

    /// Takes the clients that wait for a program which has started. If there are none, marks the program as
    /// running under the same lock, so that no later client waits in vain.
    fn take_waiting_clients(&self, task: TaskId) -> Vec<WaitingClient> {
        let mut tasks = self.tasks.lock();
        let Some(entry) = tasks.get_mut(&task) else { return Vec::new() };
        let waiting = std::mem::take(&mut entry.clients.waiting);
        entry.clients.is_running = waiting.is_empty();
        waiting
    }

    /// Attaches the waiting clients to a program that has just started. If [`Self::has_waiting_clients`] was
    /// true before the start, the shim holds back the program's output until they are attached.
    pub(super) async fn connect_clients(&self, task: TaskId) {
        // Clients that register while others are being attached follow in the next round.
        loop {
            let waiting = self.take_waiting_clients(task);
            if waiting.is_empty() {
                return;
            }
            let last = waiting.len() - 1;
            for (index, client) in waiting.into_iter().enumerate() {
                // With `more_follow`, the program's output also waits for the next client.
                let options = AttachOptions { more_follow: index < last, ..client.options };
                let streams = self.components.runtime.attach(&task.to_string(), options).await;
                // If the client has disconnected, its streams are dropped here.
                let _ = client.streams.send(streams.map_err(|error| StartFailure::new(&error)));
            }
        }
    }

    /// Reports a failed start to the waiting clients.
    pub(super) fn refuse_clients(&self, task: TaskId, failure: &StartFailure) {
        let mut tasks = self.tasks.lock();
        let Some(entry) = tasks.get_mut(&task) else { return };
        for client in entry.clients.waiting.drain(..) {
            // The client may have disconnected.
            let _ = client.streams.send(Err(failure.clone()));
        }
    }

    /// Records that the program has exited, so that new clients wait for the next start.
    pub(super) fn close_clients(&self, task: TaskId) {
        if let Some(entry) = self.tasks.lock().get_mut(&task) {
            entry.clients.is_running = false;
        }
    }
}
