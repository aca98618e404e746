//! Real applications with the habits of their published images (`tests/applications`). Each is used through
//! its own protocol, and must keep its data through the same steps.

mod caddy;
mod gitea;
mod images;
mod postfix;
mod postgres;
mod rabbitmq;
mod redis;
mod rsyslog;
mod steps;
mod wordpress;

use std::process::Command;
use wharf_tests::{Cluster, wait_until};

/// Address of the first node. It publishes the ports wherever the tasks run.
const ADDRESS: &str = "10.88.0.31";
/// Time for an application to start. A first start creates a database.
const START_SECONDS: u64 = 150;

/// Client of an application, which stores entries in it.
trait Application {
    /// Name of the stack, and of its directory in `tests/applications`.
    const STACK: &str;
    const SERVICES: &[Service];
    const COPY: CopyKind;
    /// Script with the first half of a migration, for the image of the first service.
    const MIGRATION: Option<&str> = None;
    /// True if the update is taken back with the data, and that undo as well.
    const IS_UPDATE_UNDONE: bool = false;
    /// True if its files are on a disk, and not in memory.
    const HAS_REAL_DISK: bool = false;

    /// Does what a user does once after the first start.
    fn set_up(cluster: &Cluster) -> Self;

    /// Stores an entry, and returns when the application has confirmed it.
    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String>;

    /// Returns all entries in any order, or an error while the application does not answer.
    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String>;
}

/// Service of an application's Compose file.
struct Service {
    name: &'static str,
    /// Name of the image, and of the directory with its Dockerfile.
    image: &'static str,
    /// Stop signal of the image.
    stop_signal: &'static str,
    /// Text that the program logs when that signal ends it.
    stop_message: &'static str,
}

/// Kind of the copy from which an application is restored.
enum CopyKind {
    Snapshot,
    Backup,
}

/// Runs a client, and returns its output or the description of its failure.
fn run_client(command: &mut Command) -> Result<String, String> {
    let output = command.env("no_proxy", "*").output().expect("run nsenter");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(printed);
    }
    Err(format!("{command:?}: {}\n{}{printed}", output.status, String::from_utf8_lossy(&output.stderr)))
}

/// Returns a command of curl that fails with the status of an error.
fn create_curl(cluster: &Cluster) -> Command {
    let mut curl = cluster.client_host().command("curl");
    curl.args(["--disable", "-sS", "--fail-with-body", "--connect-timeout", "20", "--max-time", "240"]);
    curl
}

/// Repeats a request while its application starts, and returns the first answer.
fn wait_for_answer<T: std::fmt::Debug>(what: &str, request: impl FnMut() -> Result<T, String>) -> T {
    wait_until(what, START_SECONDS, request, Result::is_ok).expect("it is an answer")
}

fn split_lines(text: &str) -> Vec<String> {
    text.lines().map(str::to_owned).collect()
}
