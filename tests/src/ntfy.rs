//! A real ntfy server, which receives the messages of a cluster.

use crate::{cluster::Cluster, host::Host, process::Process, wait::wait_until};
use serde::Deserialize;
use std::path::{Path, PathBuf};

/// Last byte of the server's address.
const HOST_NUMBER: u8 = 62;
/// Longest wait for a message, in seconds.
const TIMEOUT: u64 = 90;

/// Returns the path of a program for the tests of messages.
///
/// # Panics
/// If it was not installed.
#[must_use]
pub fn find_message_tool(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/message-tools").join(name);
    assert!(path.exists(), "deploy/test all creates {}", path.display());
    path
}

/// ntfy on a host of its own. Dropping it stops the server.
#[derive(Debug)]
pub struct Ntfy {
    process: Option<Process>,
    host: Host,
    database: String,
    log: PathBuf,
}

/// Message that ntfy has stored.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct NtfyMessage {
    /// Title of the message.
    pub title: String,
    /// Text of the message.
    pub message: String,
    /// Priority from 1 to 5.
    pub priority: u8,
}

impl Ntfy {
    /// Starts the server at 10.88.0.62, and waits until it answers.
    #[must_use]
    pub fn start(cluster: &Cluster) -> Self {
        let mut ntfy = Ntfy {
            process: None,
            host: cluster.add_host("ntfy", HOST_NUMBER),
            database: cluster.path("ntfy.db"),
            log: cluster.path("ntfy.log").into(),
        };
        ntfy.resume();
        ntfy
    }

    /// Kills the server. It keeps its messages.
    pub fn stop(&mut self) {
        self.process = None;
    }

    /// Starts the server again.
    pub fn resume(&mut self) {
        let options = [
            "serve",
            "--listen-http",
            ":80",
            "--visitor-request-limit-burst",
            "100000",
            "--cache-file",
            &self.database,
        ];
        let program = find_message_tool("ntfy/bin/ntfy");
        self.process =
            Some(Process::start(&self.host, &program, &options.map(str::to_owned), &[], &self.log));
        wait_until("ntfy is healthy", 60, || self.fetch("v1/health"), |health| health.contains("true"));
    }

    /// Returns the URL of a topic for `wharf notify add`.
    #[must_use]
    pub fn url(&self, topic: &str) -> String {
        format!("ntfy://{}/{topic}?scheme=http", self.host.address)
    }

    /// Repeats a request until ntfy answers it, and returns the body.
    fn fetch(&self, path: &str) -> String {
        let url = format!("http://{}/{path}", self.host.address);
        let args = ["-sSf", "--noproxy", "*", "--max-time", "30", &url];
        let run = || self.host.command("curl").args(args).output().expect("curl can be run");
        let output = wait_until("ntfy answers", 60, run, |output| output.status.success());
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Returns the messages of a topic, the oldest first.
    ///
    /// # Panics
    /// If ntfy does not answer with JSON.
    #[must_use]
    pub fn messages(&self, topic: &str) -> Vec<NtfyMessage> {
        let lines = self.fetch(&format!("{topic}/json?poll=1&since=all"));
        lines.lines().map(|line| serde_json::from_str(line).expect("each line is a message")).collect()
    }

    /// Waits for the message about a problem whose id begins with `id`.
    pub fn wait_for_problem(&self, topic: &str, id: &str) -> NtfyMessage {
        self.wait_for_message(topic, id, false)
    }

    /// Waits for the message about the end of such a problem.
    pub fn wait_for_end(&self, topic: &str, id: &str) -> NtfyMessage {
        self.wait_for_message(topic, id, true)
    }

    fn wait_for_message(&self, topic: &str, id: &str, is_end: bool) -> NtfyMessage {
        let is_wanted =
            |found: &NtfyMessage| found.message.contains(id) && found.title.starts_with("Resolved") == is_end;
        let what = format!("{topic} gets the {} of {id}", if is_end { "end" } else { "beginning" });
        let messages = wait_until(&what, TIMEOUT, || self.messages(topic), |all| all.iter().any(is_wanted));
        messages.into_iter().find(is_wanted).unwrap_or_default()
    }
}
