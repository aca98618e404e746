//! Threads that enter a namespace.

use std::io;

/// Size of the stack of these threads. They only run a few system calls.
const STACK_BYTES: usize = 128 << 10;

/// Runs a function on a new thread. Entering a namespace affects the whole thread, so nothing else may run on
/// it afterwards.
///
/// # Errors
/// If the thread cannot be started, or the function fails.
pub fn run_on_new_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("namespace".into()).stack_size(STACK_BYTES);
        let thread = builder.spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("the thread panicked")))
    })
}
