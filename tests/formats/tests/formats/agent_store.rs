//! Tests the agent's database with a power failure at each write and sync.

use std::collections::{BTreeMap, BTreeSet};
use wharf_agent::{
    store::{Store, StoreError},
    tasks::task::Status,
};
use wharf_model::{TaskState, ids::TaskId};
use wharf_proto::v1::{AssignedTask, Generation};
use wharf_testkit::{ENOSPC, FailurePoint, Fault, LossyFile, SurvivingChanges};

/// Returns which changes survive a power failure if they were written but not synced. Each of them is tested.
/// The two random choices have different seeds.
fn surviving_changes(operation: u64) -> [SurvivingChanges; 6] {
    let random = SurvivingChanges::Random;
    [
        SurvivingChanges::Nothing,
        SurvivingChanges::Everything,
        SurvivingChanges::AllButLast,
        SurvivingChanges::LastTorn,
        random(operation),
        random(!operation),
    ]
}

/// Content of a database, as a test expects or reads it.
#[derive(Clone, Debug, Default, PartialEq)]
struct Content {
    /// Sequence number of the last stored assignment.
    sequence: u64,
    /// Ids of the assigned tasks.
    tasks: BTreeSet<String>,
    /// Message in the status of each task.
    statuses: BTreeMap<TaskId, String>,
    /// Addresses of the known controllers.
    controllers: Vec<String>,
}

impl Content {
    fn read(store: &Store) -> Result<Self, StoreError> {
        Ok(Content {
            sequence: store.generation()?.sequence,
            tasks: store.tasks()?.into_iter().map(|task| task.id).collect(),
            statuses: store.statuses()?.into_iter().map(|(id, status)| (id, status.message)).collect(),
            controllers: store.controllers()?,
        })
    }
}

/// Contents that the database may have after a power failure.
struct Allowed {
    /// Content after each change.
    states: Vec<Content>,
    /// Index of the last state that was acknowledged. Later states may be lost.
    acknowledged: usize,
}

impl Allowed {
    /// Changes the database and records the expected content.
    async fn apply(
        &mut self,
        store: &Store,
        change: impl FnOnce(&Store, &mut Content),
    ) -> Result<(), StoreError> {
        let mut next = self.states.last().cloned().unwrap_or_default();
        change(store, &mut next);
        self.states.push(next);
        store.flush().await?;
        self.acknowledged = self.states.len() - 1;
        Ok(())
    }

    /// Fails unless `found` is the last acknowledged content or a later one.
    fn check(&self, found: &Content, context: &str) {
        assert!(
            self.states[self.acknowledged..].contains(found),
            "{context}: {found:#?} is none of {:#?}",
            &self.states[self.acknowledged..]
        );
    }
}

/// Stores a change of the assigned tasks, and makes the same change to `content`.
fn assign_tasks(store: &Store, content: &mut Content, add: &[u64], remove: &[u64]) {
    content.sequence += 1;
    let generation = Generation { term: 1, session: 1, sequence: content.sequence };
    // With names of this length, the tasks fill several pages of the database.
    let task =
        |id: &u64| AssignedTask { id: id.to_string(), name: "n".repeat(700), ..AssignedTask::default() };
    let added: Vec<_> = add.iter().map(|id| (TaskId(*id), task(id))).collect();
    let removed: Vec<_> = remove.iter().map(|id| TaskId(*id)).collect();
    content.tasks.extend(add.iter().map(u64::to_string));
    for id in remove {
        content.tasks.remove(&id.to_string());
    }
    store.assign(&generation, &added, &removed);
}

/// Stores a status of a task, and makes the same change to `content`.
fn report_status(store: &Store, content: &mut Content, id: u64, message: &str) {
    store.set_status(TaskId(id), &Status::new(TaskState::Running, message)).expect("encode a status");
    content.statuses.insert(TaskId(id), message.to_owned());
}

/// Stores assignments, statuses and controllers as an agent does, until the disk fails.
async fn run_scenario(store: &Store, allowed: &mut Allowed) -> Result<(), StoreError> {
    allowed.apply(store, |store, content| assign_tasks(store, content, &[1, 2, 3], &[])).await?;
    for id in 1..=3 {
        allowed.apply(store, |store, content| report_status(store, content, id, "prepared")).await?;
    }
    allowed
        .apply(store, |store, content| {
            content.controllers = vec!["a:7400".to_owned(), "b:7400".to_owned()];
            store.set_controllers(&content.controllers).expect("encode the addresses");
        })
        .await?;
    allowed.apply(store, |store, content| assign_tasks(store, content, &[4, 5, 6, 7, 8, 9], &[2])).await?;
    allowed
        .apply(store, |store, content| {
            content.statuses.remove(&TaskId(2));
            store.remove_status(TaskId(2));
        })
        .await?;
    allowed.apply(store, |store, content| report_status(store, content, 1, "running")).await
}

/// Runs the scenario on `file`, with a power failure at the operation with this number. Returns the number of
/// operations.
async fn fail_at(
    operation: u64,
    file: &LossyFile,
    open: impl Fn(&LossyFile) -> Result<Store, StoreError>,
) -> u64 {
    file.set_fault(FailurePoint::Change(operation), Fault::Crash);
    let mut allowed = Allowed { states: vec![Content::default()], acknowledged: 0 };
    if let Ok(store) = open(file) {
        // The scenario fails, unless the power failure comes after its last operation.
        let _ = run_scenario(&store, &mut allowed).await;
    }
    for surviving in surviving_changes(operation) {
        let left = LossyFile::with_content(file.after_power_failure(surviving));
        let context = format!("power failure at operation {operation}, {surviving:?}");
        let store = match open(&left) {
            Ok(store) => store,
            // The database was still being created. An agent would move such a file away (`Store::open`).
            Err(StoreError::Database(_)) if allowed.acknowledged == 0 => continue,
            Err(error) => panic!("{context}: {error}"),
        };
        let mut found = Content::read(&store).expect("read the database");
        allowed.check(&found, &context);
        // The database can be changed again.
        assign_tasks(&store, &mut found, &[20], &[]);
        store.flush().await.expect("the disk works");
        assert_eq!(
            Content::read(&store).expect("read the database"),
            found,
            "{context}, after another change"
        );
    }
    file.changes()
}

fn open(file: &LossyFile) -> Result<Store, StoreError> {
    let file = file.clone();
    Store::open_on(move || file.clone())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_database_survives_a_power_failure_at_each_write() {
    // No operation has this number, so the scenario runs to its end.
    let operations = fail_at(u64::MAX, &LossyFile::default(), open).await;
    assert!(operations > 30, "the scenario has only {operations} operations");
    for operation in 0..operations {
        fail_at(operation, &LossyFile::default(), open).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[should_panic(expected = "is none of")]
async fn ineffective_syncs_are_detected() {
    // The disk reports syncs as successful but can still lose the data. This operation is long after the
    // first acknowledged change.
    fail_at(60, &LossyFile::with_ineffective_syncs(), open).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn writes_to_a_full_disk_are_retried() {
    let file = LossyFile::default();
    let store = open(&file).unwrap();
    let mut content = Content::default();
    assign_tasks(&store, &mut content, &[1], &[]);
    store.flush().await.unwrap();
    file.fail_all_changes(ENOSPC);
    report_status(&store, &mut content, 1, "running");
    assign_tasks(&store, &mut content, &[2], &[]);
    assert!(matches!(store.flush().await, Err(StoreError::NotDurable(_))));
    assert!(store.write_error().is_some(), "the node must report its trouble");
    file.repair();
    // A flush can still report a write that failed before the repair.
    while store.flush().await.is_err() {}
    assert_eq!(store.write_error(), None);
    assert_eq!(Content::read(&store).unwrap(), content);
}
