//! Runs a parser of users' files in a child process, with limits on memory, time and output. The child is the
//! controller's own program with a subcommand. The console's editor and the controller's Git sources use it.

use std::{
    io::{self, Read, Write},
    process::Stdio,
    time::Duration,
};

use rustix::process::{Resource, Rlimit, setrlimit};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    process::Command,
    time::timeout,
};

/// Largest memory of a parser.
pub const MAX_MEMORY_BYTES: u64 = 512 << 20;
/// Largest encoded stack: the largest request that controllers accept, and the files of the largest project.
pub const MAX_STACK_BYTES: usize = (8 + 24) << 20;
/// Longest time for which a parser runs.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Runs in the child: limits this process, passes its standard input to `parse`, and writes the result to its
/// standard output.
///
/// # Errors
/// If the limits cannot be set, `parse` fails, or the parent has left.
pub fn answer_parent(parse: impl FnOnce(&[u8]) -> io::Result<Vec<u8>>) -> io::Result<()> {
    // Core dumps are disabled, because they would contain the secrets of the files.
    for (resource, limit) in [(Resource::Data, MAX_MEMORY_BYTES), (Resource::Core, 0)] {
        setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })?;
    }
    let mut input = Vec::new();
    io::stdin().read_to_end(&mut input)?;
    let mut output = io::stdout();
    output.write_all(&parse(&input)?)?;
    output.flush()
}

/// Starts a child with `subcommand`, and returns its answer to `question`. Returns `None` if it has reached a
/// limit of memory or time, or if its answer has `answer_limit` bytes or more.
///
/// # Errors
/// If the child cannot be started, or its pipes fail.
pub async fn ask_child(
    subcommand: &str,
    question: &[u8],
    answer_limit: usize,
) -> io::Result<Option<Vec<u8>>> {
    timeout(TIMEOUT, run_child(subcommand, question, answer_limit)).await.unwrap_or(Ok(None))
}

async fn run_child(subcommand: &str, question: &[u8], answer_limit: usize) -> io::Result<Option<Vec<u8>>> {
    // This path is the running program, also after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    command.arg(subcommand).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut parser = command.kill_on_drop(true).spawn()?;
    let (mut input, output) =
        parser.stdin.take().zip(parser.stdout.take()).ok_or(io::ErrorKind::BrokenPipe)?;
    input.write_all(question).await?;
    drop(input);
    // Dropping `output` after the limit closes the pipe, so a parser with more output fails instead of
    // blocking.
    let mut answer = Vec::new();
    output.take(answer_limit as u64).read_to_end(&mut answer).await?;
    let is_complete = parser.wait().await?.success() && answer.len() < answer_limit;
    Ok(is_complete.then_some(answer))
}
