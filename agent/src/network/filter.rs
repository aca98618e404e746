//! Keeps the agent's nftables table equal to the rules that the module [`rules`](super::rules) computes.
//!
//! There are two ways to write it. Normally, only the changes are committed through netlink. At the start,
//! after a failed commit, and when another program has damaged the table, the program `nft` writes the whole
//! table.
//!
//! The table also records in a set to which remote tasks this node has forwarded connections. When a task
//! stops, `take_reached_tasks` uses these records to decide whether the slow search for its conntrack entries
//! is needed. A rewritten table has lost its records, so all tasks then count as *unrecorded*: possibly
//! reached.

mod comparison;
mod listing;
mod nftables;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::net::IpAddr;
use std::process::{Output, Stdio};
use std::sync::Arc;

use nix::sched::{CloneFlags, setns};
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use wharf_model::Protocol;

use super::NetworkError;
use super::conntrack::StoppedTasks;
use super::rules::{
    BridgeConfig, ByteOrder, Change, GUARD_CHAIN, Inputs, Key, Rules, UdpTargets, delete_table_command,
};
use super::view::TaskEndpoint;
use listing::Listing;
pub(super) use nftables::Nftables;

/// Largest transaction that is committed on a thread of the async runtime. Larger ones use a blocking thread,
/// so that they do not delay heartbeats.
const MAX_INLINE_CHANGES: usize = 256;

/// The agent's table, and the rules that it contains.
#[derive(Debug)]
pub(super) struct PacketFilter {
    bridge: BridgeConfig,
    nftables: Arc<Nftables>,
    table: Arc<Mutex<Table>>,
    /// Cached listing of the *guard chain*, a chain that is never empty. It shows cheaply whether another
    /// program has flushed the table.
    guard_chain: Listing,
    /// Addresses of tasks that may have connections of which the table has no record.
    unrecorded: parking_lot::Mutex<BTreeSet<IpAddr>>,
    /// The kernel's transaction counter at the last comparison. The table cannot have changed while the
    /// counter is the same.
    compared_at: parking_lot::Mutex<Option<u32>>,
    /// Number of transactions of other programs when the table was last compared or written.
    known_foreign_changes: parking_lot::Mutex<Option<u32>>,
}

#[derive(Debug)]
struct Table {
    rules: Rules,
    /// Whether the installed `nft` needs numbers with swapped bytes, which works around a bug of old
    /// versions.
    byte_order: ByteOrder,
    /// Set if the kernel may have other rules, so that the whole table has to be written.
    is_outdated: bool,
    /// Published UDP ports whose targets have changed since `apply` last returned.
    changed_targets: UdpTargets,
}

impl PacketFilter {
    /// Creates the table, replacing an existing one.
    pub(super) async fn open(
        bridge: BridgeConfig,
        nftables: Arc<Nftables>,
        inputs: Inputs,
    ) -> Result<Self, NetworkError> {
        let guard_chain =
            Listing::new(format!("list chain inet {} {GUARD_CHAIN}\n", bridge.name), nftables.clone());
        let table = Table {
            rules: Rules::new(inputs),
            byte_order: ByteOrder::Correct,
            is_outdated: true,
            changed_targets: UdpTargets::new(),
        };
        let filter = PacketFilter {
            bridge,
            nftables,
            table: Arc::new(Mutex::new(table)),
            guard_chain,
            unrecorded: parking_lot::Mutex::default(),
            compared_at: parking_lot::Mutex::default(),
            known_foreign_changes: parking_lot::Mutex::default(),
        };
        filter.write_table(&mut *filter.table.lock().await).await?;
        Ok(filter)
    }

    /// Applies the rules for the inputs (the cluster's view and this node's containers) that `read_inputs`
    /// returns. It is called under the lock, so that older inputs never overwrite newer ones. Returns the
    /// published UDP ports that now have other targets.
    pub(super) async fn apply(
        &self,
        read_inputs: impl FnOnce() -> Inputs + Send,
    ) -> Result<UdpTargets, NetworkError> {
        let mut table = self.table.clone().lock_owned().await;
        let previous_inputs = table.rules.inputs().clone();
        let update = table.rules.update(read_inputs());
        table.changed_targets.extend(update.udp_targets);
        let changes = update.changes;
        let nftables = self.nftables.clone();
        let is_small = changes.len() <= MAX_INLINE_CHANGES;
        // The closure owns the lock, so the table stays locked until the transaction has ended, even if this
        // function is cancelled. An outdated table skips the commit, because it is rewritten below.
        let commit = move || {
            if !table.is_outdated
                && let Err(error) = nftables.commit(&changes)
            {
                tracing::warn!(%error, "cannot update the packet filter's table: creating it again");
                table.is_outdated = true;
            }
            table
        };
        let failed = |error| NetworkError::Other(format!("cannot update the packet filter: {error}"));
        let mut table = if is_small { commit() } else { spawn_blocking(commit).await.map_err(failed)? };
        if table.is_outdated {
            // `write_table` marks the current tasks. The tasks that this update has removed lose their
            // records, too.
            self.mark_tasks_unrecorded(&previous_inputs);
            self.write_table(&mut table).await?;
            table.mark_all_targets_changed();
        }
        Ok(std::mem::take(&mut table.changed_targets))
    }

    /// Replaces the whole table with `nft`.
    async fn write_table(&self, table: &mut Table) -> Result<(), NetworkError> {
        self.mark_tasks_unrecorded(table.rules.inputs());
        // Old versions of `nft` swap the bytes of some keys. To detect that, let `nft` add a test element,
        // and look it up through netlink with the correct byte order.
        let (probe, key) = ByteOrder::create_probe(&self.bridge.name);
        run_nft(&probe).await?;
        let is_swapped = self.nftables.has_element(&key) == Ok(false);
        table.byte_order = if is_swapped { ByteOrder::Swapped } else { ByteOrder::Correct };
        // The transaction of `nft` counts as foreign, because it does not use the agent's netlink socket. So
        // one more foreign transaction than before is expected.
        let before = self.nftables.count_foreign_transactions();
        run_nft(&table.rules.render(&self.bridge, table.byte_order)).await?;
        *self.known_foreign_changes.lock() = before.map(|count| count.wrapping_add(1));
        table.is_outdated = false;
        Ok(())
    }

    /// Returns whether another program has changed any table since the agent's table was last compared or
    /// written.
    pub(super) fn has_foreign_changes(&self) -> bool {
        self.nftables.count_foreign_transactions() != *self.known_foreign_changes.lock()
    }

    /// Notes that a new table has no record of the connections to the present tasks.
    fn mark_tasks_unrecorded(&self, inputs: &Inputs) {
        let tasks = inputs.view.tasks.values().chain(inputs.view.starting_tasks.values());
        self.mark_unrecorded(tasks.flat_map(TaskEndpoint::list_addresses));
    }

    /// Notes that these addresses may have connections although the table has no record of them. The table
    /// records only connections to other nodes.
    pub(super) fn mark_unrecorded(&self, addresses: impl Iterator<Item = IpAddr>) {
        self.unrecorded.lock().extend(addresses);
    }

    /// Returns the stopped tasks to which this node may have forwarded connections, and deletes their
    /// records.
    pub(super) fn take_reached_tasks(&self, stopped: &BTreeSet<IpAddr>) -> StoppedTasks {
        let mut reached = StoppedTasks::new();
        let mut deletions = Vec::new();
        for address in stopped {
            let is_unrecorded = self.unrecorded.lock().remove(address);
            for protocol in [Protocol::Tcp, Protocol::Udp] {
                let key = Key::of_reached_task(*address, protocol);
                let is_recorded = self.nftables.has_element(&key);
                // If the lookup has failed, the task counts as reached, too.
                if is_unrecorded || is_recorded != Ok(false) {
                    reached.insert((protocol, *address));
                }
                if is_recorded == Ok(true) {
                    deletions.push(Change::DeleteElement(key));
                }
            }
        }
        // An error is ignored, because a record that stays only causes one needless search.
        let _ = self.nftables.commit(&deletions);
        reached
    }

    /// Makes the next [`PacketFilter::apply`] write the whole table if another program has deleted or flushed
    /// it.
    pub(super) async fn check_guard_chain(&self) {
        let mut table = self.table.lock().await;
        // The guard chain always has rules that end with `accept`, so without them the table was flushed. The
        // chain's header has `policy accept;`, which does not match, because of its semicolon.
        if !self.guard_chain.read().await.is_ok_and(|rules| rules.contains("accept\n")) {
            let name = &self.bridge.name;
            tracing::warn!(
                table = name,
                "another program has flushed the packet filter: creating the table again"
            );
            table.is_outdated = true;
        }
    }

    /// Compares the whole table with what it should be, unless nothing has changed since the last time.
    /// Writes it again if it differs.
    pub(super) async fn repair_table(&self) -> Result<(), NetworkError> {
        *self.known_foreign_changes.lock() = self.nftables.count_foreign_transactions();
        let count = self.nftables.count_transactions().map(|transactions| transactions.all);
        if count.is_some() && *self.compared_at.lock() == count {
            return Ok(());
        }
        let differences = self.find_differences().await?;
        if let Some(first) = differences.first() {
            tracing::warn!(
                first,
                count = differences.len(),
                "the packet filter's table is wrong: creating it again"
            );
            let mut table = self.table.lock().await;
            // The incrementally updated rules may be wrong themselves, so they are computed from scratch.
            table.rules = Rules::new(table.rules.inputs().clone());
            // If the write fails, this flag makes the next `apply` try again.
            table.is_outdated = true;
            table.mark_all_targets_changed();
            self.write_table(&mut table).await?;
        }
        *self.compared_at.lock() = count;
        Ok(())
    }

    /// Computes all rules from scratch, and compares them first with the incrementally updated rules and then
    /// with the kernel's table.
    async fn find_differences(&self) -> Result<Vec<String>, NetworkError> {
        let list = format!("list table inet {}\n", self.bridge.name);
        let table = self.table.lock().await;
        if !table.rules.is_equivalent_to(&Rules::new(table.rules.inputs().clone())) {
            return Ok(vec!["the agent has missed a change".to_owned()]);
        }
        let script = table.rules.render(&self.bridge, table.byte_order);
        let actual = run_nft(&list).await?;
        drop(table);
        comparison::list_differences(&script, &list, &actual).await
    }

    /// Deletes the table.
    pub(super) async fn delete_table(&self) -> Result<(), NetworkError> {
        let _table = self.table.lock().await;
        run_nft(&delete_table_command(&self.bridge.name)).await.map(drop)
    }
}

impl Table {
    /// Makes `apply` report all published UDP ports as changed, so that their conntrack entries are checked.
    /// While the table was wrong, their packets may have had no target, or a wrong one.
    fn mark_all_targets_changed(&mut self) {
        self.changed_targets.extend(self.rules.udp_targets().clone());
    }
}

/// Runs an `nft` script in one transaction and returns its output.
pub(super) async fn run_nft(script: &str) -> Result<String, NetworkError> {
    run_nft_in(/* namespace */ None, script).await
}

/// Like [`run_nft`], in another network namespace if one is given.
pub(super) async fn run_nft_in(namespace: Option<&File>, script: &str) -> Result<String, NetworkError> {
    let failed =
        |error| NetworkError::Other(format!("nft: cannot run it; install the package nftables: {error}"));
    let mut nft = Command::new("nft");
    if let Some(namespace) = namespace.map(File::try_clone).transpose().map_err(failed)? {
        // SAFETY: runs between fork and exec, and makes one system call.
        unsafe { nft.pre_exec(move || Ok(setns(&namespace, CloneFlags::CLONE_NEWNET)?)) };
    }
    let output = run_with_input(nft.args(["-f", "-"]), script).await.map_err(failed)?;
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
