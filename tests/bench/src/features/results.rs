//! Compares each interface with the fastest peer or floor of its row.

use super::table::Way;
use serde::Serialize;
use std::fmt;

/// Ratio above which a gap needs work.
const MAX_RATIO: f64 = 1.5;

/// Result of one script of a row.
#[derive(Clone, Serialize)]
pub struct Outcome {
    way: String,
    #[serde(skip)]
    is_peer: bool,
    /// Wall time, unless the script has failed.
    millis: Option<f64>,
    error: Option<String>,
}

impl Outcome {
    /// Creates it from a time in milliseconds.
    pub fn new(way: &Way<'_>, result: anyhow::Result<f64>) -> Self {
        let (millis, error) = match result {
            Ok(millis) => (Some(millis), None),
            Err(error) => (None, Some(format!("{error:#}"))),
        };
        Outcome { way: way.name.to_owned(), is_peer: way.is_peer, millis, error }
    }
}

/// Line of the table.
#[derive(Serialize)]
pub struct Comparison {
    title: String,
    own: Outcome,
    peer: Outcome,
    /// Own time divided by the peer's, unless either has failed.
    ratio: Option<f64>,
}

/// Returns a line for each interface. A failed peer takes the place of the fastest one, which it might be.
pub fn compare(title: &str, outcomes: &[Outcome]) -> Vec<Comparison> {
    let time = |outcome: &Outcome| outcome.millis.unwrap_or_default();
    let peers = outcomes.iter().filter(|outcome| outcome.is_peer);
    let Some(peer) = peers.min_by(|one, other| time(one).total_cmp(&time(other))) else { return Vec::new() };
    let compare_one = |own: &Outcome| Comparison {
        title: title.to_owned(),
        own: own.clone(),
        peer: peer.clone(),
        ratio: own.millis.zip(peer.millis).map(|(own, peer)| own / peer),
    };
    outcomes.iter().filter(|outcome| !outcome.is_peer).map(compare_one).collect()
}

/// Sorts the lines and prints them: the failures, and then the largest gaps.
pub fn print_table(comparisons: &mut [Comparison]) {
    let gap = |line: &Comparison| line.ratio.unwrap_or(f64::INFINITY);
    comparisons.sort_by(|one, other| gap(other).total_cmp(&gap(one)));
    println!("\n{:>6} {:>8} {:<9} {:>8} {:<18} row", "ratio", "ms", "interface", "ms", "peer or floor");
    for line in &*comparisons {
        println!("{line}");
    }
    let failed = comparisons.iter().filter(|line| line.ratio.is_none()).count();
    let slow = comparisons.iter().filter(|line| line.ratio.is_some_and(|ratio| ratio > MAX_RATIO)).count();
    println!("of {} lines, {failed} have failed, and {slow} are above {MAX_RATIO}", comparisons.len());
}

impl fmt::Display for Comparison {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Comparison { title, own, peer, ratio } = self;
        let ratio = ratio.map_or_else(|| "FAILED".to_owned(), |ratio| format!("{ratio:.2}"));
        let [own_time, peer_time] = [own, peer]
            .map(|outcome| outcome.millis.map_or_else(|| "-".to_owned(), |time| format!("{time:.0}")));
        write!(f, "{ratio:>6} {own_time:>8} {:<9} {peer_time:>8} {:<18} {title}", own.way, peer.way)?;
        for Outcome { way, error, .. } in [own, peer] {
            if let Some(error) = error {
                write!(f, "\n{:>16}{way}: {error}", "")?;
            }
        }
        Ok(())
    }
}
