//! File in memory that simulates a disk with power failures, for tests of `redb` databases. Writes that were
//! not synced may survive in any combination, completely or in parts. Any operation can fail.

use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use redb::StorageBackend;

/// Size of a sector in bytes. Any sectors of a longer write may survive without the others.
const SECTOR: u64 = 512;

/// Operation that fails. Changes and reads are counted separately, each from 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailurePoint {
    /// Write, sync or change of the length.
    Change(u64),
    /// Read with this number.
    Read(u64),
}

/// Type of the failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Power failure: all changes from this operation on fail. Reads still succeed.
    Crash,
    /// Only this operation fails, with this error number.
    Once(i32),
    /// All changes fail with this error number until the file is repaired.
    Lasting(i32),
}

/// Changes without a sync that survive a power failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SurvivingChanges {
    /// No change.
    Nothing,
    /// All changes.
    Everything,
    /// All changes except the latest.
    AllButLast,
    /// All changes, but of the latest only a part.
    LastTorn,
    /// Only the latest change.
    OnlyLast,
    /// Some changes, and only some sectors of others. The number is the seed.
    Random(u64),
}

#[derive(Debug, Clone)]
enum Change {
    Write(u64, Vec<u8>),
    Length(u64),
}

impl Change {
    fn apply(&self, file: &mut Vec<u8>) {
        match self {
            Self::Write(offset, data) => write(file, *offset, data),
            Self::Length(length) => file.resize(index(*length), 0),
        }
    }
}

/// Converts an offset in the file to an index in its content.
fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("a file in memory fits into the address space")
}

/// Writes to a file, which grows if necessary.
fn write(file: &mut Vec<u8>, offset: u64, data: &[u8]) {
    let start = index(offset);
    let end = start + data.len();
    if file.len() < end {
        file.resize(end, 0);
    }
    file[start..end].copy_from_slice(data);
}

#[derive(Debug, Default)]
struct State {
    /// Content that survives a power failure.
    durable: Vec<u8>,
    /// Changes since the last sync.
    pending: Vec<Change>,
    /// Current content, with all changes.
    current: Vec<u8>,
    /// Number of writes, syncs and changes of the length so far, for [`FailurePoint::Change`].
    changes: u64,
    /// Number of reads so far, for [`FailurePoint::Read`].
    reads: u64,
    /// Number of writes so far, including failed ones.
    writes: u64,
    /// Number of successful syncs.
    syncs: u64,
    /// Number of failed changes and reads so far.
    failures: u64,
    /// Fault that has not occurred yet.
    fault: Option<(FailurePoint, Fault)>,
    /// Error number of all changes until the file is repaired.
    lasting_error: Option<i32>,
    syncs_are_ineffective: bool,
    syncs_are_blocked: bool,
}

impl State {
    /// Counts a change, and fails if a fault is set for it.
    fn count_change(&mut self) -> io::Result<()> {
        let operation = FailurePoint::Change(self.changes);
        self.changes += 1;
        self.apply_fault(operation)?;
        match self.lasting_error {
            None => Ok(()),
            Some(number) => Err(self.count_failure(number)),
        }
    }

    /// Counts a failure, and returns its error.
    fn count_failure(&mut self, number: i32) -> io::Error {
        self.failures += 1;
        io::Error::from_raw_os_error(number)
    }

    /// Applies the fault that is set for this operation, if any. Only [`Fault::Once`] returns its error here.
    /// The other faults set `lasting_error`, with which [`State::count_change`] fails from now on.
    fn apply_fault(&mut self, operation: FailurePoint) -> io::Result<()> {
        let Some((_, fault)) = self.fault.take_if(|(at, _)| *at == operation) else { return Ok(()) };
        match fault {
            Fault::Crash => self.lasting_error = Some(EIO),
            Fault::Lasting(number) => self.lasting_error = Some(number),
            Fault::Once(number) => return Err(self.count_failure(number)),
        }
        Ok(())
    }

    /// Applies a change that a power failure can undo until the next sync.
    fn apply(&mut self, change: Change) {
        change.apply(&mut self.current);
        self.pending.push(change);
    }
}

/// Error number of a failed disk.
pub const EIO: i32 = 5;
/// Error number of a full disk.
pub const ENOSPC: i32 = 28;

/// Simulated file. Clones refer to the same file.
#[derive(Debug, Clone, Default)]
pub struct LossyFile(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified when syncs are blocked or unblocked.
    syncs_changed: Condvar,
}

impl LossyFile {
    /// Returns a file with durable content.
    #[must_use]
    pub fn with_content(contents: Vec<u8>) -> Self {
        let file = Self::default();
        file.state().current = contents.clone();
        file.state().durable = contents;
        file
    }

    /// Returns a file whose syncs succeed without making changes durable.
    #[must_use]
    pub fn with_ineffective_syncs() -> Self {
        let file = Self::default();
        file.state().syncs_are_ineffective = true;
        file
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets a fault for an operation.
    pub fn set_fault(&self, at: FailurePoint, fault: Fault) {
        self.state().fault = Some((at, fault));
    }

    /// Makes all further changes fail with this error number.
    pub fn fail_all_changes(&self, number: i32) {
        self.state().lasting_error = Some(number);
    }

    /// Makes the next change fail with this error number.
    pub fn fail_next_change(&self, number: i32) {
        let mut state = self.state();
        state.fault = Some((FailurePoint::Change(state.changes), Fault::Once(number)));
    }

    /// Ends a lasting fault.
    pub fn repair(&self) {
        self.state().lasting_error = None;
    }

    /// Blocks all syncs, like an extremely slow disk, or lets them continue.
    pub fn block_syncs(&self, blocked: bool) {
        self.state().syncs_are_blocked = blocked;
        self.0.syncs_changed.notify_all();
    }

    /// Returns the number of changes so far.
    #[must_use]
    pub fn changes(&self) -> u64 {
        self.state().changes
    }

    /// Returns the number of reads so far.
    #[must_use]
    pub fn reads(&self) -> u64 {
        self.state().reads
    }

    /// Returns the number of writes so far, including failed ones, and the number of successful syncs.
    #[must_use]
    pub fn written_and_synced(&self) -> (u64, u64) {
        let state = self.state();
        (state.writes, state.syncs)
    }

    /// Returns the number of failed changes and reads so far.
    #[must_use]
    pub fn failures(&self) -> u64 {
        self.state().failures
    }

    /// Returns the content that a restarted program reads if there was no power failure.
    #[must_use]
    pub fn contents(&self) -> Vec<u8> {
        self.state().current.clone()
    }

    /// Returns the content after a power failure at this time.
    #[must_use]
    pub fn after_power_failure(&self, survival: SurvivingChanges) -> Vec<u8> {
        let state = self.state();
        let mut file = state.durable.clone();
        let Some((last, before)) = state.pending.split_last() else { return file };
        match survival {
            SurvivingChanges::Nothing => {}
            SurvivingChanges::OnlyLast => last.apply(&mut file),
            SurvivingChanges::Random(seed) => apply_randomly(&state.pending, &mut file, RandomNumbers(seed)),
            SurvivingChanges::Everything | SurvivingChanges::AllButLast | SurvivingChanges::LastTorn => {
                before.iter().for_each(|change| change.apply(&mut file));
                match (survival, last) {
                    (SurvivingChanges::AllButLast, _) => {}
                    (SurvivingChanges::LastTorn, Change::Write(offset, data)) => {
                        // An uneven part, which usually ends inside a sector.
                        write(&mut file, *offset, &data[..data.len() * 3 / 7]);
                    }
                    // `Everything`, or `LastTorn` with a change of the length, which cannot survive in part.
                    _ => last.apply(&mut file),
                }
            }
        }
        file
    }
}

/// Applies a random selection of changes. Writes survive independently of each other. Changes of the length
/// survive in order, because the file system's journal contains them.
fn apply_randomly(pending: &[Change], file: &mut Vec<u8>, mut random: RandomNumbers) {
    let lengths = pending.iter().filter(|change| matches!(change, Change::Length(_))).count() as u64;
    let mut remaining_lengths = random.below(lengths + 1);
    for change in pending {
        match change {
            Change::Length(_) if remaining_lengths > 0 => {
                remaining_lengths -= 1;
                change.apply(file);
            }
            Change::Length(_) => {}
            // A write is lost, survives completely, or loses some of its sectors.
            Change::Write(offset, data) => match random.below(3) {
                0 => {}
                1 => change.apply(file),
                _ => {
                    let mut start = 0;
                    while start < data.len() {
                        let position = offset + start as u64;
                        let to_boundary = index(SECTOR - position % SECTOR);
                        let end = (start + to_boundary).min(data.len());
                        if random.below(2) == 0 {
                            write(file, position, &data[start..end]);
                        }
                        start = end;
                    }
                }
            },
        }
    }
}

/// Reproducible random numbers (splitmix64).
struct RandomNumbers(u64);

impl RandomNumbers {
    /// Returns a random number from 0 to `limit - 1`.
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % limit
    }
}

impl StorageBackend for LossyFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state().current.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut state = self.state();
        let operation = FailurePoint::Read(state.reads);
        state.reads += 1;
        state.apply_fault(operation)?;
        let start = index(offset);
        let found = state.current.get(start..start + out.len());
        out.copy_from_slice(found.ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.state();
        let result = state.count_change();
        if result.is_ok() {
            state.apply(Change::Length(len));
        }
        result
    }

    fn sync_data(&self) -> io::Result<()> {
        let unblocked = self.0.syncs_changed.wait_while(self.state(), |state| state.syncs_are_blocked);
        let mut state = unblocked.unwrap_or_else(PoisonError::into_inner);
        state.count_change()?;
        state.syncs += 1;
        if !state.syncs_are_ineffective {
            let pending = std::mem::take(&mut state.pending);
            pending.iter().for_each(|change| change.apply(&mut state.durable));
        }
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        let mut state = self.state();
        // On a disk that has failed before, a write changes nothing.
        let is_working = state.lasting_error.is_none();
        let result = state.count_change();
        state.writes += 1;
        match &result {
            Ok(()) => state.apply(Change::Write(offset, data.to_vec())),
            // A part of the data may have been written.
            Err(_) if is_working => state.apply(Change::Write(offset, data[..data.len() / 2].to_vec())),
            Err(_) => {}
        }
        result
    }
}
