//! A leader with a state, a clock and a list of problems that the tests set.

use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    AccessValue, Account, AccountKind, Message, NotifyChange, TargetSpec, ids::Timestamp, level::Level,
};
use wharf_notify::{Reporter, Situation};
use wharf_proto::v1::{Problem, Remedy};
use wharf_replicated::{
    access::Rights,
    command::{Command, Envelope},
    state::{Outcome, State},
};

pub const MINUTE: u64 = 60;

pub struct Leader {
    pub state: State,
    pub now: Timestamp,
    pub problems: Vec<Problem>,
    /// False while a new leader does not know all problems yet.
    pub is_informed: bool,
    reporters: BTreeMap<Arc<str>, Reporter>,
}

/// Returns a critical problem. Its stack is that in its id.
pub fn create_problem(id: &str) -> Problem {
    let (kind, name) = id.split_once(':').unwrap();
    Problem {
        id: id.to_owned(),
        kind: kind.to_owned(),
        severity: "critical".to_owned(),
        stack: name.split_once('/').unwrap_or_default().0.to_owned(),
        node: if kind == "node-lost" { name.to_owned() } else { String::new() },
        title: format!("{name} is broken"),
        reason: "it does not answer".to_owned(),
        remedies: vec![Remedy {
            text: "Try:".to_owned(),
            command: "wharf doctor".to_owned(),
            ..Remedy::default()
        }],
        ..Problem::default()
    }
}

pub fn create_spec(name: &str) -> TargetSpec {
    TargetSpec { name: name.into(), ..TargetSpec::default() }
}

impl Leader {
    /// Returns a leader whose cluster has the target `ops` of an admin.
    pub fn new() -> Self {
        let mut leader = Leader {
            state: State::default(),
            now: Timestamp(1_800_000_000_000),
            problems: Vec::new(),
            is_informed: true,
            reporters: BTreeMap::new(),
        };
        leader.execute(Command::RaiseLevel { to: Level::NEWEST }).unwrap();
        leader.store(create_spec("ops"), false).unwrap();
        leader
    }

    pub fn execute(&mut self, command: Command) -> Outcome {
        self.state.execute(&Envelope { at: self.now, request: None, command, audit: None }).0
    }

    pub fn change(&mut self, change: NotifyChange) -> Outcome {
        self.execute(Command::Notify { change })
    }

    pub fn store(&mut self, spec: TargetSpec, replace: bool) -> Outcome {
        self.change(NotifyChange::Store { spec: Arc::new(spec), replace })
    }

    /// Creates or changes a user, whose id is its name.
    pub fn set_user(&mut self, name: &str, role: &str) {
        let value = Box::new(AccessValue::Account(Account {
            id: name.into(),
            kind: AccountKind::User,
            grants: vec![role.parse().unwrap()],
            groups: Default::default(),
            expires: None,
            secret: None,
            provider: String::new(),
            addresses: Vec::new(),
        }));
        let expected_version =
            self.state.access_record(value.kind(), name).map_or(0, |record| record.version);
        self.execute(Command::StoreAccess { name: name.to_owned(), value, expected_version }).unwrap();
    }

    /// Continues as another controller, which has only a snapshot.
    pub fn fail_over(&mut self) {
        let mut restored = State::default();
        for item in self.state.snapshot_items() {
            restored.restore_item(serde_json::from_slice(&serde_json::to_vec(&item).unwrap()).unwrap());
        }
        assert_eq!(restored, self.state);
        self.state = restored;
        self.reporters = BTreeMap::new();
    }

    /// Decides once a second.
    pub fn run(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now = self.now.plus_millis(1000);
            let state = self.state.clone();
            for target in state.targets() {
                let rights = Rights::of_owner(&state, &target.spec.owner);
                let problems = self.problems.as_slice();
                let is_informed = self.is_informed;
                let has_ended = |id: &str| is_informed && problems.iter().all(|problem| problem.id != id);
                let situation = Situation {
                    state: &state,
                    rights: &rights,
                    problems,
                    has_ended: &has_ended,
                    now: self.now,
                };
                let reporter = self.reporters.entry(target.spec.name.clone()).or_default();
                let Some(update) = reporter.decide(target, situation) else { continue };
                let name = target.spec.name.to_string();
                let revision = target.revision;
                let change = NotifyChange::Update { name, revision, update: Box::new(update) };
                self.change(change.clone()).unwrap();
                assert!(self.change(change).is_err(), "a repeated decision must add no second message");
            }
        }
    }

    /// Lets a target accept its waiting messages, and returns them.
    pub fn deliver(&mut self, name: &str) -> Vec<Message> {
        let waiting = &self.state.target(name).unwrap().waiting;
        let messages: Vec<Message> = waiting.iter().map(|message| Message::clone(message)).collect();
        for message in &messages {
            self.change(NotifyChange::Attempt { name: name.to_owned(), result: Ok(message.number) }).unwrap();
        }
        messages
    }

    /// Runs for a time, and returns the titles of a target's messages.
    pub fn collect_titles(&mut self, name: &str, seconds: u64) -> Vec<String> {
        self.run(seconds);
        self.deliver(name).into_iter().map(|message| message.title).collect()
    }
}
