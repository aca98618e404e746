//! Simulates a power loss or a disk error at every single operation of a log's life cycle. All acknowledged
//! data must still be there, complete and in order, and the log must remain usable.

use std::collections::BTreeMap;
use std::path::Path;

use wharf_controller::raft::storage::{Batch, LogPosition, SnapshotRecord, encode_entry};
use wharf_controller::raft::{ConfState, Entry, HardState, LogStore, Store, StoreError, join};
use wharf_testkit::{EIO, ENOSPC, FailurePoint, Fault, LossyFile, SurvivingChanges};

/// Contents of a log.
#[derive(Debug, Clone, PartialEq, Default)]
struct Contents {
    id: Option<u64>,
    hard_state: HardState,
    compacted: LogPosition,
    /// Term and data of each entry, by index.
    entries: BTreeMap<u64, (u64, Vec<u8>)>,
    /// Log index and bytes of the newest snapshot.
    snapshot: Option<(u64, Vec<u8>)>,
}

impl Contents {
    /// Returns the contents after a batch. With `reset`, the snapshot of the batch replaces all entries.
    fn after(&self, batch: &Batch, entries: &[Entry], snapshot: Option<&[u8]>) -> Self {
        let mut next = self.clone();
        if let Some(record) = &batch.snapshot {
            next.snapshot = Some((record.index, snapshot.unwrap().to_vec()));
        }
        if let Some(position) = batch.compact {
            next.compacted = position;
            next.entries.retain(|index, _| !batch.reset && *index > position.index);
        }
        if let Some(first) = entries.first() {
            next.entries.retain(|index, _| *index < first.index);
            next.entries.extend(entries.iter().map(|entry| (entry.index, (entry.term, entry.data.clone()))));
        }
        next.hard_state = batch.hard_state.clone();
        next
    }

    /// Reads the contents of a log, and the number of its starts.
    fn read(store: &LogStore) -> Result<(Self, u64), StoreError> {
        let id = store.id()?;
        if id.is_none() {
            return Ok((Self::default(), 0));
        }
        let loaded = store.load(usize::MAX)?;
        let snapshot = match &loaded.snapshot {
            None => None,
            Some(record) => {
                let source = store.open_snapshot(record.snapshot_id)?;
                let chunks: Result<Vec<_>, _> = (0..record.chunks).map(|n| source.chunk(n)).collect();
                Some((record.index, chunks?.concat()))
            }
        };
        let entries = loaded.tail.into_iter().map(|entry| (entry.index, (entry.term, entry.data)));
        let contents = Self {
            id,
            hard_state: loaded.hard_state,
            compacted: loaded.compacted,
            entries: entries.collect(),
            snapshot,
        };
        Ok((contents, loaded.incarnation))
    }
}

/// Life cycle of a log, with the contents that it has acknowledged.
struct LogTest {
    file: LossyFile,
    store: Option<LogStore>,
    /// True once the log was created completely.
    is_created: bool,
    acknowledged: Contents,
    /// Contents after the operation in progress.
    attempted: Option<Contents>,
    /// Number of starts that the log has counted.
    incarnation: u64,
    /// True if the log has acknowledged an operation during which the disk failed.
    has_hidden_failure: bool,
}

fn open(file: &LossyFile) -> Result<LogStore, StoreError> {
    LogStore::open_on(Path::new("raft.redb"), file.clone())
}

fn create_entries(indexes: impl IntoIterator<Item = u64>, term: u64, size: usize) -> Vec<Entry> {
    let entry = |index: u64| {
        let data = [index.to_le_bytes(), term.to_le_bytes()].concat().repeat(size / 16 + 1);
        Entry { index, term, data, ..Entry::default() }
    };
    indexes.into_iter().map(entry).collect()
}

impl LogTest {
    fn with_file(file: LossyFile) -> Self {
        let acknowledged = Contents::default();
        Self {
            file,
            store: None,
            is_created: false,
            acknowledged,
            attempted: None,
            incarnation: 0,
            has_hidden_failure: false,
        }
    }

    fn store(&self) -> &LogStore {
        self.store.as_ref().unwrap()
    }

    fn open(&mut self) -> Result<(), StoreError> {
        // Close the previous store before the file is opened again.
        self.store = None;
        self.store = Some(open(&self.file)?);
        self.is_created = true;
        Ok(())
    }

    fn load(&mut self) -> Result<(), StoreError> {
        self.incarnation = self.store().load(1 << 20)?.incarnation;
        Ok(())
    }

    /// Runs an operation, after which the log should have the contents `next`.
    fn attempt(
        &mut self,
        next: Contents,
        act: impl FnOnce(&LogStore) -> Result<(), StoreError>,
    ) -> Result<(), StoreError> {
        self.attempted = Some(next.clone());
        let failures = self.file.failures();
        act(self.store())?;
        self.has_hidden_failure |= self.file.failures() > failures;
        self.attempted = None;
        self.acknowledged = next;
        Ok(())
    }

    /// Persists batches of (term, commit, entries) together.
    fn persist(&mut self, steps: &[(u64, u64, Vec<Entry>)]) -> Result<(), StoreError> {
        let mut next = self.acknowledged.clone();
        let mut batches = Vec::new();
        for (term, commit, entries) in steps {
            let batch = Batch {
                hard_state: HardState { term: *term, vote: *term % 3, commit: *commit },
                entries: entries.iter().map(encode_entry).collect(),
                ..Batch::default()
            };
            next = next.after(&batch, entries, None);
            batches.push(batch);
        }
        self.attempt(next, |store| store.persist(&batches))
    }

    /// Writes a snapshot to which no batch refers yet.
    fn write_snapshot(&mut self, index: u64, bytes: &[u8]) -> Result<SnapshotRecord, StoreError> {
        let store = self.store();
        let conf_state = ConfState { voters: vec![1], ..ConfState::default() };
        let mut record = SnapshotRecord {
            snapshot_id: store.allocate_snapshot_id(),
            index,
            conf_state,
            ..Default::default()
        };
        for chunk in bytes.chunks(9_000) {
            store.write_chunk(record.snapshot_id, record.chunks, chunk)?;
            record.chunks += 1;
            record.bytes += chunk.len() as u64;
        }
        Ok(record)
    }

    /// Installs a snapshot that ends at `at`, and deletes the log entries up to `compact`. If the log does
    /// not contain the entry `at`, the snapshot is from the leader and replaces the whole log.
    fn snapshot(&mut self, at: LogPosition, compact: LogPosition, size: usize) -> Result<(), StoreError> {
        let bytes = at.index.to_le_bytes().repeat(size / 8);
        let record = SnapshotRecord { term: at.term, ..self.write_snapshot(at.index, &bytes)? };
        let reset = !self.acknowledged.entries.contains_key(&at.index);
        let mut hard_state = self.acknowledged.hard_state.clone();
        hard_state.commit = hard_state.commit.max(at.index);
        hard_state.term = hard_state.term.max(at.term);
        let batch =
            Batch { hard_state, snapshot: Some(record), compact: Some(compact), reset, ..Batch::default() };
        let next = self.acknowledged.after(&batch, &[], Some(&bytes));
        self.attempt(next, |store| store.persist(&[batch]))
    }

    /// Runs all kinds of operations once.
    fn run(&mut self) -> Result<(), StoreError> {
        let position = |index, term| LogPosition { index, term };
        self.open()?;
        let initial = Contents { id: Some(1), ..Contents::default() };
        self.attempt(initial, |store| join(store, 1))?;
        self.load()?;
        self.persist(&[(1, 0, vec![])])?;
        self.persist(&[(1, 0, create_entries(1..=10, 1, 100))])?;
        self.persist(&[
            (1, 8, create_entries(11..=12, 1, 100)),
            (2, 8, vec![]),
            (3, 9, create_entries(13..=20, 3, 50)),
        ])?;
        // The next leader replaces the last entries.
        self.persist(&[(4, 10, create_entries(15..=16, 4, 300))])?;
        self.persist(&[(5, 10, vec![])])?;
        self.persist(&[(5, 12, create_entries(17..=30, 5, 5_000))])?;
        self.snapshot(position(12, 1), position(10, 1), 10_000)?;
        self.persist(&[(5, 30, create_entries(31..=33, 5, 30_000))])?;
        // This snapshot is aborted before a batch refers to it.
        let aborted = self.write_snapshot(30, &[7; 20_000])?;
        self.store().discard_snapshot(aborted.snapshot_id)?;
        self.persist(&[(5, 33, create_entries([34], 5, 10))])?;
        self.snapshot(position(33, 5), position(30, 5), 20_000)?;
        // The log is closed and opened again, as in a graceful restart.
        self.open()?;
        self.load()?;
        self.persist(&[(6, 34, create_entries(35..=40, 6, 1000))])?;
        // These entries do not all fit into the journal, the part of the file that small changes are written
        // to first.
        for index in 41..=58 {
            self.persist(&[(6, index - 1, create_entries([index], 6, 15_000))])?;
        }
        // This snapshot from the leader ends after the last entry of the log.
        self.snapshot(position(100, 7), position(100, 7), 25_000)?;
        self.persist(&[(7, 101, create_entries(101..=103, 7, 100))])?;
        // The log is closed while a snapshot is being written.
        self.write_snapshot(102, &[9; 10_000])?;
        self.store = None;
        Ok(())
    }

    /// Checks that `image` is a log with the acknowledged or the attempted contents, and that it is usable.
    fn check(&self, image: Vec<u8>) -> Result<(), String> {
        if !self.is_created {
            // An incomplete new log has a temporary name, and the next start creates another log.
            return Ok(());
        }
        let file = LossyFile::with_content(image);
        let store = open(&file).map_err(|error| format!("cannot open the log: {error}"))?;
        let (found, incarnation) =
            Contents::read(&store).map_err(|error| format!("cannot read the log: {error}"))?;
        if found != self.acknowledged && Some(&found) != self.attempted.as_ref() {
            return Err(format!(
                "neither what was acknowledged nor what was attempted: {}",
                summarize(&found)
            ));
        }
        if found.id.is_some() && incarnation <= self.incarnation {
            return Err("a start was not counted".to_owned());
        }
        let mut test = Self { store: Some(store), acknowledged: found, ..Self::with_file(file) };
        test.write_more().map_err(|error| format!("the log is unusable: {error}"))?;
        test.store = None;
        let store = open(&LossyFile::with_content(test.file.after_power_failure(SurvivingChanges::Nothing)));
        let again = store.and_then(|store| Contents::read(&store));
        match again {
            Ok((contents, _)) if contents == test.acknowledged => Ok(()),
            Ok((contents, _)) => Err(format!("later entries are lost: {}", summarize(&contents))),
            Err(error) => Err(format!("the second start fails: {error}")),
        }
    }

    fn write_more(&mut self) -> Result<(), StoreError> {
        if self.acknowledged.id.is_none() {
            let initial = Contents { id: Some(1), ..Contents::default() };
            self.attempt(initial, |store| join(store, 1))?;
        }
        let last = self.acknowledged.entries.keys().next_back().copied();
        let next = last.unwrap_or(self.acknowledged.compacted.index) + 1;
        self.persist(&[(9, next, create_entries(next..next + 3, 9, 5000))])
    }
}

fn summarize(contents: &Contents) -> String {
    let Contents { id, hard_state, compacted, entries, snapshot } = contents;
    let first = entries.first_key_value();
    let last = entries.last_key_value();
    format!(
        "id {id:?}, {hard_state:?}, after {compacted:?}, entries {:?} to {:?}, snapshot at {:?}",
        first.map(|(index, _)| index),
        last.map(|(index, (term, _))| (index, term)),
        snapshot.as_ref().map(|(index, _)| index)
    )
}

/// Number of random outcomes that are checked for each crash. Set `WHARF_CRASH_OUTCOMES=50` for a longer
/// test.
fn read_outcome_count() -> u64 {
    std::env::var("WHARF_CRASH_OUTCOMES").map_or(1, |count| count.parse().expect("a number"))
}

/// Returns the parts of the unsynced changes that survive the simulated power losses.
fn list_surviving_changes(seed: u64) -> Vec<SurvivingChanges> {
    let random = (0..read_outcome_count()).map(|n| SurvivingChanges::Random(seed << 16 | n));
    [
        SurvivingChanges::Nothing,
        SurvivingChanges::Everything,
        SurvivingChanges::AllButLast,
        SurvivingChanges::LastTorn,
        SurvivingChanges::OnlyLast,
    ]
    .into_iter()
    .chain(random)
    .collect()
}

/// Runs the life cycle without a fault. Returns the number of its writes and syncs, and the number of its
/// reads.
fn count_operations() -> (u64, u64) {
    let mut test = LogTest::with_file(LossyFile::default());
    test.run().unwrap();
    test.check(test.file.after_power_failure(SurvivingChanges::Nothing)).unwrap();
    (test.file.changes(), test.file.reads())
}

/// Runs the cases on two threads and collects the problems that they find.
fn collect_problems(
    cases: impl Iterator<Item = u64> + Send,
    check: impl Fn(u64) -> Vec<String> + Sync,
) -> Vec<String> {
    let cases = std::sync::Mutex::new(cases);
    let next = || cases.lock().unwrap().next();
    let worker = || std::iter::from_fn(&next).flat_map(&check).collect::<Vec<_>>();
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..2).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    })
}

#[test]
fn a_crash_at_any_write_and_any_sync_loses_nothing_acknowledged() {
    let (changes, _) = count_operations();
    assert!(changes > 100, "{changes} writes and syncs");
    let problems = collect_problems(0..changes, |at| {
        let mut test = LogTest::with_file(LossyFile::default());
        test.file.set_fault(FailurePoint::Change(at), Fault::Crash);
        // This fails at the simulated crash, unless the log is being closed.
        let _ = test.run();
        let mut problems = Vec::new();
        if test.has_hidden_failure {
            problems.push(format!("crash at {at}: a failed operation was acknowledged"));
        }
        for survival in list_surviving_changes(at) {
            if let Err(error) = test.check(test.file.after_power_failure(survival)) {
                problems.push(format!("crash at {at}, {survival:?}: {error}"));
            }
        }
        problems
    });
    assert!(problems.is_empty(), "{} cases are wrong:\n{}", problems.len(), problems.join("\n"));
}

#[test]
fn the_checks_detect_a_disk_that_ignores_syncs() {
    let (changes, _) = count_operations();
    // A ninth of the crashes is enough to find lost data.
    let lost = collect_problems((0..changes).step_by(9), |at| {
        let mut test = LogTest::with_file(LossyFile::with_ineffective_syncs());
        test.file.set_fault(FailurePoint::Change(at), Fault::Crash);
        // This fails at the simulated crash.
        let _ = test.run();
        let images =
            list_surviving_changes(at).into_iter().map(|survival| test.file.after_power_failure(survival));
        images.filter_map(|image| test.check(image).err()).collect()
    });
    assert!(lost.len() > 20, "the checks must detect lost data: {lost:?}");
}

#[test]
fn the_checks_detect_a_log_that_ignores_errors() {
    let mut test = LogTest::with_file(LossyFile::default());
    test.open().unwrap();
    test.attempt(Contents::default(), |store| join(store, 1)).unwrap();
    assert!(!test.has_hidden_failure);
    test.file.fail_next_change(EIO);
    let ignored = test.attempt(Contents::default(), |store| {
        assert!(store.persist(&[Batch::default()]).is_err());
        Ok(())
    });
    assert!(ignored.is_ok() && test.has_hidden_failure);
}

/// When an operation fails, the store must report it, and the next start must find valid data, with or
/// without a power loss in between.
#[test]
fn an_error_at_any_operation_is_reported_and_nothing_acknowledged_is_lost() {
    let (changes, reads) = count_operations();
    let faults = [Fault::Once(EIO), Fault::Once(ENOSPC), Fault::Lasting(ENOSPC)];
    let problems = collect_problems(0..changes + reads, |case| {
        let (at, fault) = match case.checked_sub(changes) {
            None => (FailurePoint::Change(case), faults[case as usize % faults.len()]),
            Some(read) => (FailurePoint::Read(read), Fault::Once(EIO)),
        };
        let mut test = LogTest::with_file(LossyFile::default());
        test.file.set_fault(at, fault);
        let mut problems = Vec::new();
        // The run can also succeed, because some writes only make a later start faster.
        if let Err(error) = test.run()
            && !error.is_disk_error()
        {
            problems.push(format!("{fault:?} at {at:?}: wrong error: {error}"));
        }
        if test.has_hidden_failure {
            problems.push(format!("{fault:?} at {at:?}: a failed operation was acknowledged"));
        }
        test.store = None;
        // Simulate a power loss only after a failed change: a failed read leaves the file as it was.
        let losses = [SurvivingChanges::Nothing, SurvivingChanges::Random(case)];
        let losses = if matches!(at, FailurePoint::Change(_)) { losses.as_slice() } else { &[] };
        let image =
            |survival: &SurvivingChanges| (format!("{survival:?}"), test.file.after_power_failure(*survival));
        let again = ("started again".to_owned(), test.file.contents());
        for (what, image) in losses.iter().map(image).chain([again]) {
            if let Err(error) = test.check(image) {
                problems.push(format!("{fault:?} at {at:?}, {what}: {error}"));
            }
        }
        problems
    });
    assert!(problems.is_empty(), "{} cases are wrong:\n{}", problems.len(), problems.join("\n"));
}

/// Batches that are persisted together need one fsync, regardless of their number.
#[test]
fn a_batch_costs_one_sync() {
    let mut test = LogTest::with_file(LossyFile::default());
    test.open().unwrap();
    join(test.store(), 1).unwrap();
    let mut synced = test.file.written_and_synced().1;
    let mut length = test.file.contents().len();
    let mut grown = 0;
    // Each round persists five batches with two entries each.
    for round in 0..50u64 {
        let first = round * 10 + 1;
        let step = |n: u64| (1, first + n * 2 - 1, create_entries(first + n * 2..first + n * 2 + 2, 1, 500));
        test.persist(&(0..5).map(step).collect::<Vec<_>>()).unwrap();
        let now = test.file.written_and_synced().1;
        // When the file grows, each new length is synced first.
        let grows = test.file.contents().len() > length;
        assert!(now - synced == 1 || grows, "{} syncs in round {round}", now - synced);
        synced = now;
        length = test.file.contents().len();
        grown += u64::from(grows);
    }
    assert!(grown <= 5, "it grew in {grown} rounds");
    let before = test.file.written_and_synced();
    for commit in 1..=100 {
        test.persist(&[(1, 400 + commit, vec![])]).unwrap();
    }
    let after = test.file.written_and_synced();
    assert_eq!(after.1 - before.1, 100, "one sync each");
}
