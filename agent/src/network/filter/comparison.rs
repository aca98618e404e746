//! Detects drift of the agent's nftables table, by comparing it with the table that `nft` creates from the
//! whole script.

use std::collections::BTreeSet;
use std::fs::File;

use nix::sched::{CloneFlags, unshare};
use wharf_runtime::namespace_thread::run_on_new_thread;

use super::run_nft_in;
use crate::network::NetworkError;
use crate::network::rules::REACHED_SET;

/// Runs `script` in an empty network namespace, and returns the entries in which the output of the command
/// `list` there differs from `actual`. Both sides are then output of the same `nft`, so the format of its
/// version does not matter.
pub(super) async fn list_differences(
    script: &str,
    list: &str,
    actual: &str,
) -> Result<Vec<String>, NetworkError> {
    let namespace = run_on_new_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        File::open("/proc/thread-self/ns/net")
    });
    let namespace = namespace
        .map_err(|error| NetworkError::Other(format!("cannot create a network namespace: {error}")))?;
    run_nft_in(Some(&namespace), script).await?;
    let expected = list_entries(&run_nft_in(Some(&namespace), list).await?);
    let actual = list_entries(actual);
    let missing = expected.difference(&actual).map(|entry| format!("missing in {entry}"));
    Ok(missing.chain(actual.difference(&expected).map(|entry| format!("unexpected in {entry}"))).collect())
}

/// Splits a listing of `nft` into entries that can be compared as a set: each rule or set element, prefixed
/// with its chain or set. Rules also include their position, because their order matters. For example:
///
/// ```text
/// chain input {                        the table: chain input
///     ct state invalid drop      =>    chain input, line 1: ct state invalid drop
/// set ports {                          the table: set ports
///     elements = { 80, 443 }           set ports: 80
///                                      set ports: 443
/// ```
fn list_entries(listing: &str) -> BTreeSet<String> {
    let mut entries = BTreeSet::new();
    let mut owner = "";
    let mut position = 0;
    for line in listing.lines().map(str::trim).filter(|line| !matches!(*line, "" | "}")) {
        if let Some(header) = line.strip_suffix(" {") {
            owner = header;
            position = 0;
            entries.insert(format!("the table: {header}"));
        } else if owner.starts_with("chain ") {
            position += 1;
            entries.insert(format!("{owner}, line {position}: {line}"));
        } else if !is_filled_by_packets(owner) {
            let elements =
                line.trim_start_matches("elements = {").trim_end_matches('}').split(',').map(str::trim);
            entries.extend(elements.filter(|text| !text.is_empty()).map(|text| format!("{owner}: {text}")));
        }
    }
    entries
}

/// Returns whether a header, such as `set reached`, belongs to the set in which the kernel records the tasks
/// that packets have reached. Its content is not compared. The name of its IPv6 variant ends with `6`.
fn is_filled_by_packets(header: &str) -> bool {
    header.trim_end_matches('6').strip_prefix("set ") == Some(REACHED_SET)
}
