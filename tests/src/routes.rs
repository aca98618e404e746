//! Helpers for the tests of routes by host name.

use crate::{cluster::Cluster, wait::wait_until};
use serde_json::Value;
use std::path::{Path, PathBuf};

/// Returns the path of a program or library for the tests of routes.
///
/// # Panics
/// If it was not installed.
#[must_use]
pub fn find_route_tool(name: &str) -> PathBuf {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/route-tools").join(name);
    path.canonicalize().unwrap_or_else(|_| panic!("deploy/test all creates {}", path.display()))
}

impl Cluster {
    /// Runs `wharf` with `-o json`, and returns what it prints.
    ///
    /// # Panics
    /// If it fails.
    #[must_use]
    pub fn read_json(&self, args: &[&str]) -> Value {
        serde_json::from_str(&self.run_ok(&[args, &["-o", "json"]].concat())).expect("the output is JSON")
    }

    /// Requests a URL from an agent's node with curl. Returns the body, or the error. `args` are further
    /// options.
    ///
    /// # Errors
    /// If there is no response, or its status is an error.
    ///
    /// # Panics
    /// If curl is missing.
    pub fn fetch_route(&self, agent: usize, url: &str, args: &[&str]) -> Result<String, String> {
        let node = format!("::{}:", self.agent_host(agent).address);
        let mut curl = self.client_host().command("curl");
        let output = curl
            .args(["-sSf", "--noproxy", "*", "--max-time", "60", "--connect-to", &node, url])
            .args(args)
            .output()
            .expect("curl can be run");
        let read = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        if output.status.success() { Ok(read(&output.stdout)) } else { Err(read(&output.stderr)) }
    }

    /// Waits until an agent's node serves a URL, and returns the body.
    pub fn wait_for_route(&self, agent: usize, url: &str, args: &[&str]) -> String {
        wait_until(&format!("{url} is served"), 90, || self.fetch_route(agent, url, args), Result::is_ok)
            .unwrap_or_default()
    }

    /// Returns the processes of the proxy on an agent's node.
    #[must_use]
    pub fn list_proxies(&self, agent: usize) -> Vec<u32> {
        let directory = self.agent_dirs(agent).1.join("proxy");
        let pids = std::fs::read_dir("/proc")
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        pids.filter(|pid| std::fs::read_link(format!("/proc/{pid}/root")).is_ok_and(|root| root == directory))
            .collect()
    }
}
