//! Applies the packet filter rules that the module [`rules`](super::rules) computes to the kernel, through `nft`.

mod listing;

use std::io;
use std::process::{Output, Stdio};

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;

use super::NetworkError;
use super::rules::{BridgeConfig, GUARD_CHAIN, Rules, UdpTargets, delete_table_command};
pub(super) use listing::Listing;

/// The agent's table, and the rules that it contains.
#[derive(Debug)]
pub(super) struct PacketFilter {
    bridge: BridgeConfig,
    applied: Mutex<AppliedRules>,
    guard_chain: Listing,
}

#[derive(Debug, Default)]
struct AppliedRules {
    /// Version of the router's state that the rules were computed from.
    version: u64,
    rules: Rules,
}

impl PacketFilter {
    /// Creates the table, replacing an existing one.
    pub(super) async fn open(bridge: BridgeConfig, version: u64, rules: Rules) -> Result<Self, NetworkError> {
        run_nft(&rules.render(&bridge)).await?;
        let guard_chain = Listing::new(format!("list chain inet {} {GUARD_CHAIN}\n", bridge.name));
        Ok(PacketFilter { bridge, applied: Mutex::new(AppliedRules { version, rules }), guard_chain })
    }

    /// Applies the current rules. `current` returns the rules with their version; `version` is the oldest version that
    /// the caller accepts. If several callers wait for each other, one run of `nft` serves all of them. Returns the
    /// published UDP ports that now have other targets.
    pub(super) async fn apply(
        &self,
        version: u64,
        current: impl FnOnce() -> (u64, Rules) + Send,
    ) -> Result<UdpTargets, NetworkError> {
        let mut applied = self.applied.lock().await;
        if applied.version >= version {
            return Ok(UdpTargets::new());
        }
        let (version, rules) = current();
        let changes = applied.rules.changes_to(&rules, &self.bridge.name);
        if !changes.is_empty()
            && let Err(error) = run_nft(&changes).await
        {
            tracing::warn!(%error, "cannot update the packet filter's table: creating it again");
            run_nft(&rules.render(&self.bridge)).await?;
        }
        let changed_targets = applied.rules.changed_udp_targets(&rules);
        *applied = AppliedRules { version, rules };
        Ok(changed_targets)
    }

    /// Creates the table again if another program has deleted or flushed it. Returns the published UDP ports whose packets
    /// had no target meanwhile.
    pub(super) async fn restore_table(&self) -> Result<UdpTargets, NetworkError> {
        let applied = self.applied.lock().await;
        let name = &self.bridge.name;
        let guard_chain = self.guard_chain.read().await;
        // The guard chain always has rules that end with `accept`, so without them the table was flushed. (The line with
        // its policy ends with a semicolon.)
        if !guard_chain.is_ok_and(|rules| rules.contains("accept\n")) {
            tracing::warn!(
                table = name,
                "another program has flushed the packet filter: creating the table again"
            );
            run_nft(&applied.rules.render(&self.bridge)).await?;
            return Ok(Rules::default().changed_udp_targets(&applied.rules));
        }
        Ok(UdpTargets::new())
    }

    /// Deletes the table.
    pub(super) async fn delete_table(&self) -> Result<(), NetworkError> {
        let _applied = self.applied.lock().await;
        run_nft(&delete_table_command(&self.bridge.name)).await.map(drop)
    }
}

/// Runs an `nft` script in one transaction and returns its output.
pub(super) async fn run_nft(script: &str) -> Result<String, NetworkError> {
    let output = run_with_input(Command::new("nft").args(["-f", "-"]), script).await.map_err(|error| {
        NetworkError::Other(format!("nft: cannot run it; install the package nftables: {error}"))
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    let cause = message.lines().next().unwrap_or("it failed without a message");
    Err(NetworkError::Other(format!("nft: {cause}")))
}

/// Runs a program with a string as its standard input.
pub(super) async fn run_with_input(program: &mut Command, input: &str) -> io::Result<Output> {
    let mut child = program
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    if let Some(mut stdin) = child.stdin.take() {
        // A program that exits early reports the reason on its standard error.
        let _ = stdin.write_all(input.as_bytes()).await;
    }
    child.wait_with_output().await
}
