//! Implements `wharf-controller inspect`: prints the log and the state of a stopped controller as a `table`
//! or as `json`, without the secrets in them. Changes nothing on the disk.

mod json;
mod table;

use std::{
    io::{self, ErrorKind, Write},
    path::PathBuf,
};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};

use crate::{
    base::data_dir::DEFAULT_DATA_DIR,
    features::disaster::replay::{find_log, replay},
    raft::{EntryContent, LogMembers, LogStore, MemberChange, OfflineLog},
};
use wharf_codec::decode_command;
use wharf_model::level::Level;
use wharf_replicated::{command::Envelope, state::State};

/// Options of `wharf-controller inspect`.
#[derive(Args, Clone, Debug)]
pub struct InspectOptions {
    /// Data directory of the stopped controller
    #[arg(long, env = "WHARF_DATA_DIR", value_name = "DIR", default_value = DEFAULT_DATA_DIR)]
    pub data_dir: PathBuf,

    /// First log index to print [default: the first in the log]
    #[arg(long, value_name = "INDEX")]
    pub from: Option<u64>,

    /// Last log index to print [default: the last in the log]
    #[arg(long, value_name = "INDEX")]
    pub to: Option<u64>,

    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value_t = OutputFormat::Table)]
    pub output: OutputFormat,
}

/// Output format of `wharf-controller inspect`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    /// Tables with shortened log entries and a summary of the state
    Table,
    /// JSON object with complete log entries and the complete state
    Json,
}

/// Log and state to print.
struct Inspection<'a> {
    log: OfflineLog<'a>,
    members: LogMembers,
    state: State,
    /// First log index to print.
    from: u64,
    /// Last log index to print.
    to: u64,
}

/// Log entry to print.
struct Entry {
    index: u64,
    term: u64,
    /// True if the controller knew that the entry was committed.
    committed: bool,
    content: Content,
}

enum Content {
    Command(Box<Envelope>),
    Members(Vec<MemberChange>),
    /// Every new leader appends an entry without content.
    Empty,
}

/// Prints the log and the state of a stopped controller to `out`.
///
/// # Errors
/// When a controller is running, or the log cannot be read.
pub fn run(options: &InspectOptions, out: &mut dyn Write) -> Result<()> {
    let from = options.from.unwrap_or(0);
    let to = options.to.unwrap_or(u64::MAX);
    ensure!(from <= to, "--from {from} is higher than --to {to}");
    let store = LogStore::open_read_only(&find_log(&options.data_dir)?)?;
    let log = OfflineLog::open(&store)?;
    let (state, members) = replay(&log)?;
    let inspection = Inspection { log, members, state, from, to };
    let printed = match options.output {
        OutputFormat::Table => table::print(&inspection, out),
        OutputFormat::Json => json::print(&inspection, out),
    };
    let Err(error) = printed.and_then(|()| Ok(out.flush()?)) else { return Ok(()) };
    match error.downcast_ref().map(io::Error::kind) {
        // The reader, such as `head`, needs no more output.
        Some(ErrorKind::BrokenPipe) => Ok(()),
        Some(_) => Err(error.context("cannot write the output")),
        None => Err(error),
    }
}

impl Inspection<'_> {
    /// Passes the selected log entries to `visit`, without the secrets in them.
    fn read_entries(&self, mut visit: impl FnMut(Entry) -> Result<()>) -> Result<()> {
        self.log.read_entries(self.from, self.to, |index, term, content| {
            let content = match content {
                EntryContent::Command(bytes) => {
                    let mut envelope = decode_command(&bytes, Level::NEWEST)
                        .with_context(|| format!("cannot read log entry {index}"))?;
                    envelope.command.remove_secrets();
                    Content::Command(Box::new(envelope))
                }
                EntryContent::Members(changes) => Content::Members(changes),
                EntryContent::Empty => Content::Empty,
            };
            visit(Entry { index, term, committed: index <= self.log.commit(), content })
        })
    }
}
