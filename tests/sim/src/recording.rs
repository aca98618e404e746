//! Writes the committed commands of runs, with their states, into the directory that `WHARF_SIM_LOGS` names.
//! `tests/formats` keeps such logs of released versions, and replays them.
//!
//! A log is a sequence of frames: a letter, a length (four bytes, little endian), and the content.
//!
//! * `S`: a state, as its level and its snapshot without compression. A log begins and ends with one
//! * `A`, `R`: a command that was accepted or rejected, as Raft's log has it
//! * `H`: the start of the BLAKE3 hash of the state at this place

use std::{
    cell::RefCell,
    env, fs, io,
    path::PathBuf,
    process,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};
use wharf_codec::{encode_command, encode_snapshot};
use wharf_model::level::Level;
use wharf_replicated::{
    command::Envelope,
    event::Event,
    state::{Outcome, State},
};

/// Largest number of hashes in a log, and smallest number of commands between two. Encoding a state takes
/// much longer than executing a command.
const MAX_HASHES: usize = 24;
const MIN_HASH_INTERVAL: usize = 8;
const HASH_BYTES: usize = 8;

static DIRECTORY: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| env::var_os("WHARF_SIM_LOGS").map(PathBuf::from));
static LOG_COUNT: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// Log of the thread's present run. It is written when the next one begins, or when the thread ends.
    static LOG: RefCell<Option<Log>> = const { RefCell::new(None) };
}

struct Step {
    command: Vec<u8>,
    is_accepted: bool,
    /// State after the command.
    state: State,
}

struct Log {
    path: PathBuf,
    start: State,
    steps: Vec<Step>,
}

/// Executes a committed command, and records it if logs are wanted. A state that the last command has not
/// left, as in a new run or after a restore, begins a new log.
pub fn execute(state: &mut State, envelope: &Envelope) -> (Outcome, Vec<Event>) {
    let Some(directory) = &*DIRECTORY else { return state.execute(envelope) };
    // Lower levels occur only in the first entries of a real log, which the fixtures of controllers have.
    if state.level() < Level::THIRD {
        return state.execute(envelope);
    }
    LOG.with_borrow_mut(|log| {
        log.take_if(|log| log.find_last_state() != state);
        let log = log.get_or_insert_with(|| {
            let test = thread::current().name().unwrap_or("run").replace("::", ".");
            let name = format!("{test}.{}.{}", process::id(), LOG_COUNT.fetch_add(1, Ordering::Relaxed));
            Log { path: directory.join(name), start: state.clone(), steps: Vec::new() }
        });
        let (outcome, events) = state.execute(envelope);
        let command = encode_command(envelope);
        log.steps.push(Step { command, is_accepted: outcome.is_ok(), state: state.clone() });
        (outcome, events)
    })
}

impl Log {
    fn find_last_state(&self) -> &State {
        self.steps.last().map_or(&self.start, |step| &step.state)
    }

    fn write(&self) -> io::Result<()> {
        let mut bytes = Vec::new();
        add_frame(&mut bytes, b'S', &encode_state(&self.start)?)?;
        let interval = self.steps.len().div_ceil(MAX_HASHES).max(MIN_HASH_INTERVAL);
        for steps in self.steps.chunks(interval) {
            for step in steps {
                add_frame(&mut bytes, if step.is_accepted { b'A' } else { b'R' }, &step.command)?;
            }
            if let Some(last) = steps.get(interval - 1) {
                let hash = blake3::hash(&encode_state(&last.state)?);
                add_frame(&mut bytes, b'H', &hash.as_bytes()[..HASH_BYTES])?;
            }
        }
        add_frame(&mut bytes, b'S', &encode_state(self.find_last_state())?)?;
        fs::write(&self.path, bytes)
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.write().unwrap_or_else(|error| panic!("cannot write {}: {error}", self.path.display()));
    }
}

/// Returns a snapshot without its compression, whose bytes depend on the version of zstd.
fn encode_state(state: &State) -> io::Result<Vec<u8>> {
    let mut snapshot = Vec::new();
    encode_snapshot(state, &mut snapshot)?;
    Ok([&snapshot[..1], &zstd::decode_all(&snapshot[1..])?].concat())
}

fn add_frame(bytes: &mut Vec<u8>, kind: u8, content: &[u8]) -> io::Result<()> {
    bytes.push(kind);
    bytes.extend(u32::try_from(content.len()).map_err(io::Error::other)?.to_le_bytes());
    bytes.extend(content);
    Ok(())
}
