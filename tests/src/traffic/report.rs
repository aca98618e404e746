//! Finds the reason of each failed request, and prints the figures of each scenario.

use super::{Kind, LOST_ANSWER, Request};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    io::Write as _,
};

/// Longest time in milliseconds for an error that the client gets at once. A packet that meets a change of
/// the rules is repeated after a second, and a busy machine adds two more. An application that gets no answer
/// waits for at least five seconds.
const AT_ONCE: u64 = 4_500;

/// Period in which requests may fail, and why.
#[derive(Clone, Debug)]
pub struct Outage {
    /// Reason for the report.
    pub reason: &'static str,
    /// Start in milliseconds since 1970.
    pub from: u64,
    /// End in milliseconds since 1970.
    pub until: u64,
    /// Kinds of requests that may fail.
    pub kinds: Vec<Kind>,
    /// Index of the only node through which requests may fail, or `None` for all nodes.
    pub node: Option<usize>,
    /// True if clients must get the error at once, instead of waiting for a response.
    pub fails_at_once: bool,
}

impl Outage {
    /// Returns an outage during which all requests may fail.
    #[must_use]
    pub fn new(reason: &'static str, from: u64, until: u64) -> Self {
        Outage { reason, from, until, kinds: Kind::ALL.to_vec(), node: None, fails_at_once: false }
    }

    /// Narrows the outage to the first lost answer that it explains. Returns `None` if there is none.
    #[must_use]
    pub fn limit_to_first_lost_answer(self, requests: &[Request]) -> Option<Self> {
        let first = requests
            .iter()
            .find(|request| request.error.as_deref() == Some(LOST_ANSWER) && self.explains(request))?;
        Some(Outage { from: first.start, until: first.start, ..self })
    }

    fn explains(&self, request: &Request) -> bool {
        let overlaps = request.start <= self.until && request.start + request.duration >= self.from;
        overlaps
            && self.kinds.contains(&request.kind)
            && self.node.is_none_or(|node| node == request.node)
            && (!self.fails_at_once || request.duration <= AT_ONCE)
    }
}

/// Part of a test. It ends when the next one starts.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// Name for the report.
    pub name: String,
    /// Start in milliseconds since 1970.
    pub start: u64,
    /// Requests that it interrupts.
    pub outages: Vec<Outage>,
}

/// Prints a table of the scenarios, also if the test succeeds. Returns the failed requests without a reason.
pub fn print_report(scenarios: &[Scenario], requests: &[Request]) -> Vec<Request> {
    let mut text = format!(
        "\n{:<58}{:>9}{:>9}   longest pause in s\n{:<76}{:>7}{:>7}{:>7}   reasons\n",
        "scenario", "requests", "failed", "", "page", "order", "name"
    );
    let mut unexplained = Vec::new();
    for (index, scenario) in scenarios.iter().enumerate() {
        let end = scenarios.get(index + 1).map_or(u64::MAX, |next| next.start);
        let during: Vec<&Request> =
            requests.iter().filter(|request| (scenario.start..end).contains(&request.start)).collect();
        let mut reasons: BTreeMap<&str, usize> = BTreeMap::new();
        for request in during.iter().filter(|request| request.error.is_some()) {
            let outage = find_outage(scenarios, request);
            *reasons.entry(outage.map_or("NO REASON", |outage| outage.reason)).or_default() += 1;
            if outage.is_none() {
                unexplained.push((*request).clone());
            }
        }
        let failed: usize = reasons.values().sum();
        let _ = write!(text, "{:<58}{:>9}{failed:>9}", scenario.name, during.len());
        for kind in Kind::ALL {
            let pause = find_longest_pause(scenario, &during, kind);
            let _ = write!(text, "{:>5}.{}", pause / 1000, pause % 1000 / 100);
        }
        let reasons: Vec<String> =
            reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
        let _ = writeln!(text, "   {}", reasons.join(", "));
    }
    // The test framework hides what `println!` prints in successful tests.
    let _ = std::io::stdout().write_all(text.as_bytes());
    unexplained
}

/// Returns the outage that explains a failed request. The request may have started just before the scenario
/// of this outage.
fn find_outage<'a>(scenarios: &'a [Scenario], request: &Request) -> Option<&'a Outage> {
    scenarios.iter().flat_map(|scenario| &scenario.outages).find(|outage| outage.explains(request))
}

/// Returns the longest time in milliseconds that a client waited for its next successful request. Nodes that
/// were off do not count.
fn find_longest_pause(scenario: &Scenario, requests: &[&Request], kind: Kind) -> u64 {
    let complete_outages = scenario.outages.iter().filter(|outage| outage.kinds == Kind::ALL);
    let nodes_off: BTreeSet<usize> = complete_outages.filter_map(|outage| outage.node).collect();
    let mut last_success: BTreeMap<usize, u64> = BTreeMap::new();
    let mut longest = 0;
    for request in requests {
        if request.kind == kind && request.error.is_none() && !nodes_off.contains(&request.node) {
            let end = request.start + request.duration;
            let previous = last_success.insert(request.node, end).unwrap_or(scenario.start);
            longest = longest.max(end.saturating_sub(previous));
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_during_an_outage_have_a_reason() {
        let request = |kind, node, start, duration| Request {
            kind,
            node,
            start,
            duration,
            order: 0,
            error: Some("refused".to_owned()),
        };
        let outage = Outage {
            kinds: vec![Kind::Order],
            node: Some(1),
            fails_at_once: true,
            ..Outage::new("the database was stopped", 10_000, 20_000)
        };
        assert!(outage.explains(&request(Kind::Order, 1, 9_000, 1_500)));
        for other in [
            request(Kind::Page, 1, 15_000, 10),
            request(Kind::Order, 2, 15_000, 10),
            request(Kind::Order, 1, 15_000, 5_000),
            request(Kind::Order, 1, 9_000, 500),
            request(Kind::Order, 1, 20_001, 10),
        ] {
            assert!(!outage.explains(&other), "{other:?}");
        }
        assert!(Outage { fails_at_once: false, ..outage }.explains(&request(Kind::Order, 1, 15_000, 5_000)));
    }

    #[test]
    fn a_limited_outage_explains_a_single_failure() {
        let error = Some(LOST_ANSWER.to_owned());
        let lost = Request { kind: Kind::Name, node: 0, start: 2_000, duration: 1_000, order: 0, error };
        let requests = [
            Request { start: 0, error: Some("timed out".to_owned()), ..lost.clone() },
            lost.clone(),
            Request { start: 3_100, ..lost },
        ];
        let outage =
            Outage::new("the task was replaced", 0, 9_000).limit_to_first_lost_answer(&requests).unwrap();
        assert_eq!(requests.map(|request| outage.explains(&request)), [false, true, false]);
    }

    #[test]
    fn an_outage_explains_a_request_that_started_in_the_previous_scenario() {
        let outage = Outage::new("the node was disconnected", 5_000, 9_000);
        let scenarios = [
            Scenario { name: "first".to_owned(), start: 0, outages: Vec::new() },
            Scenario { name: "second".to_owned(), start: 5_000, outages: vec![outage] },
        ];
        let error = Some("timed out".to_owned());
        let request = Request { kind: Kind::Page, node: 0, start: 4_990, duration: 10_000, order: 0, error };
        assert!(find_outage(&scenarios, &request).is_some());
        assert!(find_outage(&scenarios, &Request { duration: 5, ..request }).is_none());
    }
}
