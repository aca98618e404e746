//! Starts the threads that write the log and handle snapshots for a Raft replica. The replica waits for their
//! results, so a panic in one of them stops the replica.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{Builder, JoinHandle};

use tokio::sync::mpsc::UnboundedSender;

use super::driver::Event;
use super::state_machine::StateMachine;

/// Starts a thread that runs `work`, and then sends the returned event to the replica, if there is one.
/// `work` can send earlier events itself.
pub(super) fn spawn<S: StateMachine>(
    name: &str,
    events: UnboundedSender<Event<S>>,
    work: impl FnOnce(&UnboundedSender<Event<S>>) -> Option<Event<S>> + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    Builder::new().name(name.to_owned()).spawn(move || {
        // Unwind safe: after a panic, the replica stops, and nothing uses the shared data any more.
        let result = catch_unwind(AssertUnwindSafe(|| work(&events)));
        let event = result.unwrap_or_else(|panic| Some(Event::Panicked(read_panic_message(&*panic))));
        if let Some(event) = event {
            // The replica may have stopped.
            let _ = events.send(event);
        }
    })
}

/// Returns the message of a panic.
pub(super) fn read_panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "unknown".to_owned())
}
