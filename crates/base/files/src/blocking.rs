//! Runs work that blocks, such as that on files, outside of the threads of async tasks.

use std::{fmt, io};

use tokio::sync::oneshot;

/// Blocking work has given no result, because it has panicked or the program is stopping.
#[derive(Debug)]
pub struct Interrupted;

impl fmt::Display for Interrupted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the work was interrupted: the program is stopping, or its log shows a bug")
    }
}

impl std::error::Error for Interrupted {}

impl From<Interrupted> for io::Error {
    fn from(interrupted: Interrupted) -> Self {
        io::Error::other(interrupted)
    }
}

/// Runs `work` on another thread.
///
/// The work continues if the future is dropped. So a caller that holds a lock for the work must not be
/// cancelled.
///
/// # Errors
/// That of `work`, or [`Interrupted`].
pub async fn run_blocking<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<Interrupted> + Send + 'static,
{
    let (sender, result) = oneshot::channel();
    // The box erases the closure's type, so that `spawn_blocking` is compiled only once for all callers.
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(work())));
    drop(tokio::task::spawn_blocking(work));
    result.await.unwrap_or_else(|_| Err(Interrupted.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_error_keeps_its_kind_and_a_panic_becomes_an_error() {
        let failed = run_blocking(|| -> io::Result<()> { Err(io::ErrorKind::NotFound.into()) }).await;
        assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::NotFound);
        let panicked = run_blocking(|| -> io::Result<()> { std::panic::resume_unwind(Box::new(())) }).await;
        assert!(panicked.unwrap_err().downcast::<Interrupted>().is_ok());
    }
}
