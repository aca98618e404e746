//! Finds the differences between the facts of both sides, and leaves out those that the manual lists.

use super::{Event, projects::Project, side::Facts};
use std::collections::{BTreeMap, BTreeSet};

const MANUAL: &str = include_str!("../../../../docs/compose.md");
/// Value of a fact that one side does not have.
pub const ABSENT: &str = "(nothing)";
/// Kinds of facts that do not change by waiting.
const LASTING: [&str; 8] =
    ["content", "files", "limit", "mount", "owner", "privileges", "process", "variable"];

#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    pub seed: u64,
    pub event: Event,
    pub service: String,
    pub fact: String,
    pub docker: String,
    pub wharf: String,
}

type Covers = fn(&Project, &Difference) -> bool;

/// Phrases of the list "Differences from Docker Compose", each with the differences that it explains.
const ALLOWANCES: &[(&str, Covers)] = &[
    ("variables that begin with `WHARF_`", |_, it| it.fact.starts_with("variable WHARF_")),
    ("default host name", |project, it| {
        // In the machine's UTS namespace, Docker's variable still has the id.
        let is_of_machine = it.fact == "variable HOSTNAME" && it.wharf == "the host name";
        (it.fact == "process hostname" && it.docker == "an id")
            || (is_of_machine && project.text.contains("uts: host"))
    }),
    ("one virtual IP", |_, it| it.fact == "addresses web" && it.docker != "0" && it.wharf == "1"),
    ("without `restart` restarts after a failure", |project, it| {
        project.tags.contains("default-restart") && it.service == "solo" && it.is_between_ups()
    }),
    ("is replaced together with that service", |_, it| it.service == "side" && it.is_between_ups()),
    ("does not run a completed service again", |_, it| {
        it.service == "seed" && it.event.is_update() && it.wharf == ABSENT
    }),
    ("`post_start` also runs", |_, it| {
        it.fact == "hook" && matches!(it.event, Event::Crash | Event::Reboot) && it.docker == ABSENT
    }),
    ("`pre_stop` also runs", |_, it| {
        let others = Vec::from_iter(it.wharf.split(" | ").filter(|note| !note.contains("pre_stop")));
        it.fact == "notes" && it.event.is_update() && others.join(" | ") == it.docker
    }),
    ("outlive `wharf down`", |project, it| {
        let is_anonymous = it.fact == "files /volume" && project.tags.contains("anonymous");
        it.event == Event::UpAgain && (it.fact == "files /data" || is_anonymous)
    }),
    ("belong to the container's user", |project, it| {
        project.tags.contains("non-root") && ["files /project", "owner /project"].contains(&it.fact.as_str())
    }),
    ("Reserved processors", |project, it| {
        let is_weight = ["limit cpu/cpu.shares", "limit cpu.weight"].contains(&it.fact.as_str());
        is_weight && project.text.contains("reservations: {cpus")
    }),
];

impl Difference {
    /// Returns whether waiting may end it. That is unlikely if it has stayed after an `earlier` event.
    pub fn can_end(&self, earlier: &[Difference]) -> bool {
        let is_known = earlier.iter().any(|other| *self == Difference { event: self.event, ..other.clone() });
        !is_known && !LASTING.contains(&self.kind())
    }

    fn kind(&self) -> &str {
        self.fact.split(' ').next().unwrap_or_default()
    }

    fn is_between_ups(&self) -> bool {
        !matches!(self.event, Event::Up | Event::UpAgain)
    }
}

pub fn find_differences(project: &Project, event: Event, docker: &Facts, wharf: &Facts) -> Vec<Difference> {
    let mut found = Vec::new();
    for key in BTreeSet::from_iter(docker.keys().chain(wharf.keys())) {
        let (service, fact) = key.clone();
        // A service that runs on only one side differs in all that its probe reports.
        let running = (service.clone(), "running".to_owned());
        let is_consequence = docker.contains_key(&running) != wharf.contains_key(&running)
            && !["running", "notes"].contains(&fact.as_str());
        // After a restart, runc gives a tmpfs the mode of the mount point that it has left behind itself.
        // That also changes who can read and write there.
        let has_lost_mode =
            docker.get(&(service.clone(), "owner /scratch".to_owned())).is_some_and(|it| it == "0:0 755");
        let [docker, wharf] =
            [docker, wharf].map(|facts| facts.get(key).map_or(ABSENT, String::as_str).to_owned());
        let is_fault_of_runc = has_lost_mode && fact.ends_with(" /scratch") && !fact.starts_with("mount");
        // The test cuts the power process by process. If the shim ends first, a terminal hangs up.
        let is_hangup = event == Event::Reboot
            && project.text.contains("tty: true")
            && wharf.split_once(" × signal 1 | ").is_some_and(|(_, rest)| rest == docker);
        if docker != wharf && !is_consequence && !is_fault_of_runc && !is_hangup {
            found.push(Difference { seed: project.seed, event, service, fact, docker, wharf });
        }
    }
    found.retain(|difference| !ALLOWANCES.iter().any(|(_, covers)| covers(project, difference)));
    found
}

/// Returns a report that is grouped by kind. Equal differences at several events share an entry.
pub fn format_differences(differences: &[Difference]) -> String {
    let mut events = BTreeMap::<_, Vec<Event>>::new();
    for it in differences {
        let key = (it.kind(), &it.fact, &it.docker, &it.wharf, it.seed, &it.service);
        events.entry(key).or_default().push(it.event);
    }
    let (mut text, mut headings) = (String::new(), BTreeSet::new());
    for ((kind, fact, docker, wharf, seed, service), events) in events {
        for heading in [format!("\n== {kind}\n"), format!("{fact}\n  Docker: {docker}\n  Wharf:  {wharf}\n")]
        {
            if headings.insert(heading.clone()) {
                text += &heading;
            }
        }
        text += &format!("    seed {seed} {service} at {events:?}\n");
    }
    text
}

#[test]
fn each_allowance_is_in_the_manual() {
    let (_, rest) = MANUAL.split_once("\n## Differences from Docker Compose\n").expect("the list exists");
    let list = Vec::from_iter(rest.split("\n## ").next().unwrap_or_default().split_whitespace()).join(" ");
    let missing =
        Vec::from_iter(ALLOWANCES.iter().map(|(phrase, _)| *phrase).filter(|it| !list.contains(it)));
    assert!(missing.is_empty(), "the list of differences in docs/compose.md lacks {missing:?}");
}
