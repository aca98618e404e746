//! The agent's local database: its assignment, the states of its tasks, and the controllers' addresses. With
//! this database, an agent that restarts while no controller is reachable continues to run its tasks.
//!
//! Changes are queued, and a thread of the store writes all that are waiting in one transaction, so that
//! reporting a state never waits for the disk. While the disk rejects writes, changes stay in memory and are
//! retried.

mod database;
mod pending;
mod writer;

use std::path::Path;
use std::sync::Arc;

use prost::Message;
use redb::{DatabaseError, StorageBackend};
use thiserror::Error;
use wharf_image::ImageRecord;
use wharf_model::ids::TaskId;
use wharf_proto::v1::{AssignedTask, Generation};

use crate::tasks::task::Status;

use database::{CONTROLLERS, DISK_STAMP, FORMAT, FORMAT_RECORD, GENERATION, JOIN_ADDRESSES, REFUSED_PROCESS};
use pending::Key;
use writer::Writer;

/// Name of the database file in the agent's data directory.
pub const FILE_NAME: &str = "agent.redb";

/// Next step if the content of the database cannot be read.
const WAY_ON: &str = "start the version that wrote it, or move agent.redb out of the agent's data directory. \
                      Containers then keep running, and a controller sends the tasks again";

/// Reason why the database cannot be used.
#[derive(Debug, Error)]
pub enum StoreError {
    /// The database reported an error.
    #[error("cannot use the agent's database: {0}")]
    Database(#[source] Box<redb::Error>),
    /// The file or its directory cannot be accessed.
    #[error("cannot access the agent's database: {0}")]
    File(#[from] std::io::Error),
    /// A change could not be written. It is kept in memory and retried.
    #[error("cannot write the agent's database: {0}")]
    NotDurable(Arc<str>),
    /// A record cannot be encoded.
    #[error("cannot encode a record for the agent's database: {0}")]
    Encode(#[from] serde_json::Error),
    /// Another version has written the database in a format that this one does not know.
    #[error("the agent's database has format {found}, and this version knows only {FORMAT}; {WAY_ON}")]
    Format {
        /// Format that the database names.
        found: String,
    },
    /// The record of a task cannot be read. Without it, the agent would remove the task's container.
    #[error("cannot read task {task} in the agent's database: {cause}; {WAY_ON}")]
    Unreadable {
        /// Id of the task.
        task: String,
        /// Reason why its record is invalid.
        cause: String,
    },
}

impl StoreError {
    fn unreadable(id: u64, cause: &impl ToString) -> Self {
        StoreError::Unreadable { task: TaskId(id).to_string(), cause: cause.to_string() }
    }
}

/// Handle of the database. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Store {
    writer: Arc<Writer>,
}

impl Store {
    /// Opens the database in `directory`. A damaged file is renamed: a controller sends its content again,
    /// and until then running containers are left unchanged.
    ///
    /// # Errors
    /// If the file cannot be read, has an unknown format, or another process uses it.
    pub fn open(directory: &Path) -> Result<Self, StoreError> {
        std::fs::create_dir_all(directory)?;
        let path = directory.join(FILE_NAME);
        // Open the file once only to replace it if it is damaged, and close it again. The writer then opens
        // it without that repair, at the start and after each failed write.
        if let Err(error) = database::open_file(&path) {
            database::replace_damaged(&path, error)?;
        }
        Writer::start(move || database::open_file(&path).map_err(StoreError::from))
            .and_then(Self::check_format)
    }

    /// Opens a database on the caller's storage. `storage` is called again after each failed write. Tests use
    /// this to simulate disks that fail.
    ///
    /// # Errors
    /// If the storage cannot be read.
    pub fn open_on<B: StorageBackend>(storage: impl Fn() -> B + Send + 'static) -> Result<Self, StoreError> {
        Writer::start(move || Ok(database::new_builder().create_with_backend(storage())?))
            .and_then(Self::check_format)
    }

    /// Returns the store, if this version knows its format. A database that names none has the first format.
    fn check_format(writer: Writer) -> Result<Self, StoreError> {
        match writer.read(|txn| database::read_record(txn, FORMAT_RECORD))? {
            Some(found) if found != FORMAT.as_bytes() => {
                Err(StoreError::Format { found: String::from_utf8_lossy(&found).into_owned() })
            }
            _ => Ok(Store { writer: Arc::new(writer) }),
        }
    }

    /// Returns the generation of the stored assignment, or the default if there is none. Newer assignments
    /// have higher generations.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn generation(&self) -> Result<Generation, StoreError> {
        let bytes = self.writer.read(|txn| database::read_record(txn, GENERATION))?;
        Ok(bytes.and_then(|bytes| Generation::decode(bytes.as_slice()).ok()).unwrap_or_default())
    }

    /// Returns the assigned tasks.
    ///
    /// # Errors
    /// If the database or one of the tasks cannot be read.
    pub fn tasks(&self) -> Result<Vec<AssignedTask>, StoreError> {
        let rows = self.writer.read(|txn| database::read_rows(txn, database::TASKS))?;
        let read = |(id, bytes): (u64, Vec<u8>)| {
            AssignedTask::decode(bytes.as_slice()).map_err(|error| StoreError::unreadable(id, &error))
        };
        rows.into_iter().map(read).collect()
    }

    /// Returns all stored statuses of tasks.
    ///
    /// # Errors
    /// If the database or one of the statuses cannot be read.
    pub fn statuses(&self) -> Result<Vec<(TaskId, Status)>, StoreError> {
        let rows = self.writer.read(|txn| database::read_rows(txn, database::STATUSES))?;
        let read = |(id, bytes): (u64, Vec<u8>)| match serde_json::from_slice::<Status>(&bytes) {
            Ok(status) => Ok((TaskId(id), status)),
            Err(error) => Err(StoreError::unreadable(id, &error)),
        };
        rows.into_iter().map(read).collect()
    }

    /// Returns the controllers' addresses.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn controllers(&self) -> Result<Vec<String>, StoreError> {
        self.read_addresses(CONTROLLERS)
    }

    /// Returns the addresses last given with `--join`.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn join_addresses(&self) -> Result<Vec<String>, StoreError> {
        self.read_addresses(JOIN_ADDRESSES)
    }

    fn read_addresses(&self, record: &'static str) -> Result<Vec<String>, StoreError> {
        let bytes = self.writer.read(|txn| database::read_record(txn, record))?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default())
    }

    /// Stores a change of the assignment atomically.
    pub fn assign(&self, generation: &Generation, changed: &[(TaskId, AssignedTask)], removed: &[TaskId]) {
        let generation = (Key::Record(GENERATION), Some(generation.encode_to_vec()));
        let changed = changed.iter().map(|(id, task)| (Key::Task(id.0), Some(task.encode_to_vec())));
        let removed = removed.iter().map(|id| (Key::Task(id.0), None));
        self.writer.enqueue([generation].into_iter().chain(changed).chain(removed));
    }

    /// Stores a task's status.
    ///
    /// # Errors
    /// If it cannot be encoded.
    pub fn set_status(&self, id: TaskId, status: &Status) -> Result<(), StoreError> {
        let bytes = serde_json::to_vec(status)?;
        self.writer.enqueue([(Key::Status(id.0), Some(bytes))]);
        Ok(())
    }

    /// Removes a task's status, and its image.
    pub fn remove_status(&self, id: TaskId) {
        self.writer.enqueue([(Key::Status(id.0), None), (Key::Image(id.0), None)]);
    }

    /// Returns the image that a task's container was created from, if it is stored.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn image(&self, id: TaskId) -> Result<Option<ImageRecord>, StoreError> {
        let bytes = self.writer.read(|txn| database::read_row(txn, database::IMAGES, id.0))?;
        Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }

    /// Stores the image that a task's container is created from.
    ///
    /// # Errors
    /// If it cannot be encoded.
    pub fn set_image(&self, id: TaskId, image: &ImageRecord) -> Result<(), StoreError> {
        let bytes = serde_json::to_vec(image)?;
        self.writer.enqueue([(Key::Image(id.0), Some(bytes))]);
        Ok(())
    }

    /// Stores the controllers' addresses.
    ///
    /// # Errors
    /// If they cannot be encoded.
    pub fn set_controllers(&self, addresses: &[String]) -> Result<(), StoreError> {
        self.set_addresses(CONTROLLERS, addresses)
    }

    /// Stores the addresses given with `--join`.
    ///
    /// # Errors
    /// If they cannot be encoded.
    pub fn set_join_addresses(&self, addresses: &[String]) -> Result<(), StoreError> {
        self.set_addresses(JOIN_ADDRESSES, addresses)
    }

    fn set_addresses(&self, record: &'static str, addresses: &[String]) -> Result<(), StoreError> {
        let bytes = serde_json::to_vec(addresses)?;
        self.writer.enqueue([(Key::Record(record), Some(bytes))]);
        Ok(())
    }

    /// Returns the process id under which the agent was refused since its last session.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn refused_process(&self) -> Result<Option<String>, StoreError> {
        let bytes = self.writer.read(|txn| database::read_record(txn, REFUSED_PROCESS))?;
        Ok(bytes.and_then(|bytes| String::from_utf8(bytes).ok()))
    }

    /// Stores the process id under which the agent was refused, or removes it.
    pub fn set_refused_process(&self, id: Option<&str>) {
        self.writer.enqueue([(Key::Record(REFUSED_PROCESS), id.map(|id| id.as_bytes().to_vec()))]);
    }

    /// Returns the stamp of the disk, or 0 if it has none.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn disk_stamp(&self) -> Result<u64, StoreError> {
        let bytes = self.writer.read(|txn| database::read_record(txn, DISK_STAMP))?;
        Ok(bytes.and_then(|bytes| <[u8; 8]>::try_from(bytes).ok()).map_or(0, u64::from_be_bytes))
    }

    /// Stores the stamp of the disk.
    pub fn set_disk_stamp(&self, stamp: u64) {
        self.writer.enqueue([(Key::Record(DISK_STAMP), Some(stamp.to_be_bytes().to_vec()))]);
    }

    /// Returns why writes fail at present, or `None` if they succeed.
    pub fn write_error(&self) -> Option<Arc<str>> {
        self.writer.write_error()
    }

    /// Waits until all earlier changes are on the disk.
    ///
    /// # Errors
    /// If they cannot be written at present.
    pub async fn flush(&self) -> Result<(), StoreError> {
        self.writer.flush().await
    }
}

impl From<DatabaseError> for StoreError {
    fn from(error: DatabaseError) -> Self {
        StoreError::Database(Box::new(error.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wharf_model::TaskState;

    fn task(id: u64) -> (TaskId, AssignedTask) {
        (TaskId(id), AssignedTask { id: TaskId(id).to_string(), ..AssignedTask::default() })
    }

    #[tokio::test]
    async fn all_records_are_found_after_reopening() {
        let directory = tempfile::tempdir().unwrap();
        let generation = Generation { term: 3, session: 2, sequence: 1 };
        {
            let store = Store::open(directory.path()).unwrap();
            store.assign(&generation, &[task(1), task(2)], &[]);
            store.assign(&generation, &[task(3)], &[TaskId(1)]);
            store.set_status(TaskId(2), &Status::new(TaskState::Ready, "so far")).unwrap();
            store.set_controllers(&["a:7400".to_owned()]).unwrap();
            store.set_join_addresses(&["any:7400".to_owned()]).unwrap();
            store.flush().await.unwrap();
        }
        let store = Store::open(directory.path()).unwrap();
        assert_eq!(store.generation().unwrap(), generation);
        let ids: Vec<String> = store.tasks().unwrap().into_iter().map(|t| t.id).collect();
        assert_eq!(ids, ["2", "3"]);
        assert_eq!(store.statuses().unwrap()[0].1.message, "so far");
        assert_eq!(store.controllers().unwrap(), ["a:7400"]);
        assert_eq!(store.join_addresses().unwrap(), ["any:7400"]);
        store.remove_status(TaskId(2));
        store.flush().await.unwrap();
        assert!(store.statuses().unwrap().is_empty());
    }

    #[tokio::test]
    async fn a_damaged_database_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(FILE_NAME), vec![7; 100_000]).unwrap();
        let store = Store::open(directory.path()).unwrap();
        assert_eq!(store.generation().unwrap(), Generation::default());
        store.assign(&Generation { term: 1, session: 1, sequence: 1 }, &[task(1)], &[]);
        store.flush().await.unwrap();
        assert!(directory.path().join("agent.redb.damaged").exists());
    }

    #[tokio::test]
    async fn a_task_or_a_status_that_does_not_decode_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::open(directory.path()).unwrap();
        store.assign(&Generation::default(), &[task(1)], &[]);
        store.writer.enqueue([Key::Task(2), Key::Status(2)].map(|key| (key, Some(vec![0xff]))));
        store.flush().await.unwrap();
        for error in [store.tasks().unwrap_err(), store.statuses().unwrap_err()] {
            let text = error.to_string();
            assert!(text.starts_with("cannot read task 2 ") && text.contains("move agent.redb"), "{text}");
        }
    }

    #[tokio::test]
    async fn a_database_of_a_later_format_is_refused_and_kept() {
        let directory = tempfile::tempdir().unwrap();
        {
            let store = Store::open(directory.path()).unwrap();
            store.assign(&Generation::default(), &[task(1)], &[]);
            store.flush().await.unwrap();
            let format = store.writer.read(|txn| database::read_record(txn, FORMAT_RECORD)).unwrap();
            assert_eq!(format.as_deref(), Some(FORMAT.as_bytes()));
            store.writer.enqueue([(Key::Record(FORMAT_RECORD), Some(b"2".to_vec()))]);
            store.flush().await.unwrap();
        }
        for _ in 0..2 {
            let error = Store::open(directory.path()).unwrap_err();
            assert!(matches!(&error, StoreError::Format { found } if found == "2"), "{error}");
        }
    }

    #[test]
    fn only_one_process_can_open_the_database() {
        let directory = tempfile::tempdir().unwrap();
        let _store = Store::open(directory.path()).unwrap();
        assert!(Store::open(directory.path()).is_err());
        assert!(!directory.path().join("agent.redb.damaged").exists());
    }
}
