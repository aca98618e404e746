//! The file of the agent's database: its tables, and functions to open, read and write it.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use redb::{
    Builder, Database, DatabaseError, ReadTransaction, ReadableTable, StorageError, TableDefinition,
    TableError,
};

use super::StoreError;
use super::pending::{Batch, Key};

pub(super) type Rows = TableDefinition<'static, u64, &'static [u8]>;

/// Maps a task's id to the task as it was assigned.
pub(super) const TASKS: Rows = TableDefinition::new("tasks");
/// Maps a task's id to its status.
pub(super) const STATUSES: Rows = TableDefinition::new("statuses");
/// Maps a task's id to the image that its container was created from, if the container is standalone.
pub(super) const IMAGES: Rows = TableDefinition::new("images");
/// Maps the name of a single record to its content.
const RECORDS: TableDefinition<&str, &[u8]> = TableDefinition::new("records");

/// Version of the tables and their records. A change that earlier versions would misread needs the next one.
pub(super) const FORMAT: &str = "1";
/// Record with the database's format. Agents up to feature level 9 neither write nor read it.
pub(super) const FORMAT_RECORD: &str = "format";
/// Record with the position of the assignment in the sequence of changes.
pub(super) const GENERATION: &str = "generation";
/// Record with the controllers' current addresses, as a controller has sent them.
pub(super) const CONTROLLERS: &str = "controllers";
/// Record with the addresses that were last given with `--join`. The agent tries them if no current address
/// responds.
pub(super) const JOIN_ADDRESSES: &str = "join";
/// Record with the process id under which the agent was refused, because another one had its identity.
pub(super) const REFUSED_PROCESS: &str = "refused-process";
/// Record with the stamp of the disk, as 8 bytes in big-endian order.
pub(super) const DISK_STAMP: &str = "disk-stamp";

/// Size of the database's cache. A small cache is enough, because the database is small, is read when the
/// agent starts, and is only written afterwards.
const CACHE_BYTES: usize = 1 << 20;

pub(super) fn new_builder() -> Builder {
    let mut builder = Builder::new();
    builder.set_cache_size(CACHE_BYTES).set_check_integrity_on_open(true);
    builder
}

/// Opens the database file. A new file is created with access for its owner only.
pub(super) fn open_file(path: &Path) -> Result<Database, DatabaseError> {
    // Create the file before redb does, to set its mode.
    let opened =
        OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
    opened.map_err(StorageError::from)?;
    new_builder().create(path)
}

/// Renames a damaged file and creates a new one. Returns other errors unchanged.
pub(super) fn replace_damaged(path: &Path, error: DatabaseError) -> Result<Database, StoreError> {
    let is_damaged = match &error {
        DatabaseError::Storage(StorageError::Corrupted(_)) | DatabaseError::RepairAborted => true,
        DatabaseError::Storage(StorageError::Io(error)) => error.kind() == io::ErrorKind::InvalidData,
        _ => false,
    };
    if !is_damaged {
        return Err(error.into());
    }
    let renamed = path.with_extension("redb.damaged");
    tracing::error!(
        %error,
        renamed = %renamed.display(),
        "the agent's database is damaged: renamed it and created a new one. A controller sends its content again"
    );
    fs::rename(path, renamed)?;
    Ok(open_file(path)?)
}

/// Reads a record by its name, if it exists.
pub(super) fn read_record(txn: &ReadTransaction, name: &str) -> Result<Option<Vec<u8>>, redb::Error> {
    let table = match txn.open_table(RECORDS) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        table => table?,
    };
    Ok(table.get(name)?.map(|bytes| bytes.value().to_vec()))
}

/// Reads a row by its id, if it exists.
pub(super) fn read_row(txn: &ReadTransaction, table: Rows, id: u64) -> Result<Option<Vec<u8>>, redb::Error> {
    let table = match txn.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(None),
        table => table?,
    };
    Ok(table.get(id)?.map(|bytes| bytes.value().to_vec()))
}

/// Reads a table's rows in the order of their ids.
pub(super) fn read_rows(txn: &ReadTransaction, table: Rows) -> Result<Vec<(u64, Vec<u8>)>, redb::Error> {
    let table = match txn.open_table(table) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
        table => table?,
    };
    table
        .iter()?
        .map(|row| {
            let (id, bytes) = row?;
            Ok((id.value(), bytes.value().to_vec()))
        })
        .collect()
}

/// Writes a batch in one transaction with one fdatasync.
pub(super) fn write(db: &Database, batch: &Batch) -> Result<(), redb::Error> {
    let txn = db.begin_write()?;
    {
        let mut tasks = txn.open_table(TASKS)?;
        let mut statuses = txn.open_table(STATUSES)?;
        let mut images = txn.open_table(IMAGES)?;
        let mut records = txn.open_table(RECORDS)?;
        drop(records.insert(FORMAT_RECORD, FORMAT.as_bytes())?);
        for (key, value) in batch {
            match (key, value) {
                (Key::Task(id), Some(bytes)) => drop(tasks.insert(id, bytes.as_slice())?),
                (Key::Task(id), None) => drop(tasks.remove(id)?),
                (Key::Status(id), Some(bytes)) => drop(statuses.insert(id, bytes.as_slice())?),
                (Key::Status(id), None) => drop(statuses.remove(id)?),
                (Key::Image(id), Some(bytes)) => drop(images.insert(id, bytes.as_slice())?),
                (Key::Image(id), None) => drop(images.remove(id)?),
                (Key::Record(name), Some(bytes)) => drop(records.insert(name, bytes.as_slice())?),
                (Key::Record(name), None) => drop(records.remove(name)?),
            }
        }
    }
    txn.commit()?;
    Ok(())
}
