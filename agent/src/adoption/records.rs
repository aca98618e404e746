//! Stores the record of each adopted project in a file. A change is on the disk before it is acted on.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use prost::Message;
use tokio::sync::Mutex;
use wharf_files::{Durability, if_exists, run_blocking, sync_parent, write_atomically};
use wharf_proto::v1::{AdoptedVolume, AdoptionPhase, AdoptionRecord};

/// Start of each file, with the version of its format. An `AdoptionRecord` follows.
const HEADER: &[u8] = b"wharf adoption 1\n";
const SUFFIX: &str = ".record";

pub(super) struct Records {
    directory: PathBuf,
    records: Mutex<BTreeMap<String, AdoptionRecord>>,
    /// Files that cannot be read. They are never replaced, because they may have the only way back.
    pub(super) unreadable: Vec<PathBuf>,
}

impl Records {
    /// Reads the records. Blocks.
    pub(super) fn load(directory: PathBuf) -> Self {
        let mut records = BTreeMap::new();
        let mut unreadable = Vec::new();
        let paths = fs::read_dir(&directory).into_iter().flatten().flatten().map(|entry| entry.path());
        for path in paths.filter(|path| path.to_string_lossy().ends_with(SUFFIX)) {
            match read_record(&path) {
                Some(record) => drop(records.insert(record.name.clone(), record)),
                None => unreadable.push(path),
            }
        }
        Records { directory, records: Mutex::new(records), unreadable }
    }

    pub(super) async fn list(&self) -> Vec<AdoptionRecord> {
        self.records.lock().await.values().cloned().collect()
    }

    /// Returns the results of `read` for the records, without a copy of them.
    pub(super) async fn collect<T>(&self, read: impl Fn(&AdoptionRecord) -> Option<T>) -> Vec<T> {
        self.records.lock().await.values().filter_map(read).collect()
    }

    /// Returns the records with these names, as far as they exist.
    pub(super) async fn select(&self, names: &[String]) -> Vec<AdoptionRecord> {
        self.collect(|record| names.contains(&record.name).then(|| record.clone())).await
    }

    /// Returns the records with these names. Fails if one is missing, or on its way back.
    pub(super) async fn require(&self, names: &[String]) -> Result<Vec<AdoptionRecord>> {
        let records = self.select(names).await;
        for name in names {
            let record = records.iter().find(|record| record.name == *name);
            let record = record.with_context(|| format!("the adoption of {name} has not begun here"))?;
            ensure!(
                record.phase() < AdoptionPhase::Returning,
                "{name} is on its way back to Docker; first run: wharf adopt --undo {name}"
            );
        }
        Ok(records)
    }

    pub(super) async fn insert(&self, record: AdoptionRecord) -> Result<()> {
        let mut records = self.records.lock().await;
        self.write(&record).await?;
        records.insert(record.name.clone(), record);
        Ok(())
    }

    /// Changes a record, if it exists.
    pub(super) async fn update(&self, name: &str, change: impl FnOnce(&mut AdoptionRecord)) -> Result<()> {
        let mut records = self.records.lock().await;
        let Some(stored) = records.get_mut(name) else { return Ok(()) };
        let mut record = stored.clone();
        change(&mut record);
        if record != *stored {
            self.write(&record).await?;
            *stored = record;
        }
        Ok(())
    }

    /// Replaces the entry of a volume in a record.
    pub(super) async fn update_volume(&self, name: &str, volume: &AdoptedVolume) -> Result<()> {
        let replace = |record: &mut AdoptionRecord| {
            for stored in record.volumes.iter_mut().filter(|stored| stored.target == volume.target) {
                stored.clone_from(volume);
            }
        };
        self.update(name, replace).await
    }

    pub(super) async fn remove(&self, name: &str) -> Result<()> {
        let mut records = self.records.lock().await;
        let path = self.locate(name);
        run_blocking(move || -> Result<_> {
            if_exists(fs::remove_file(&path))?;
            Ok(sync_parent(&path)?)
        })
        .await?;
        records.remove(name);
        Ok(())
    }

    fn locate(&self, name: &str) -> PathBuf {
        self.directory.join(format!("{name}{SUFFIX}"))
    }

    async fn write(&self, record: &AdoptionRecord) -> Result<()> {
        let (directory, path) = (self.directory.clone(), self.locate(&record.name));
        ensure!(!self.unreadable.contains(&path), "{} cannot be read: repair or remove it", path.display());
        let content = [HEADER, record.encode_to_vec().as_slice()].concat();
        let written = run_blocking(move || -> Result<_> {
            if !directory.exists() {
                DirBuilder::new().mode(0o700).create(&directory)?;
                sync_parent(&directory)?;
            }
            // Inspections contain the containers' variables, and so their passwords.
            Ok(write_atomically(&path, &content, 0o600, Durability::Full)?)
        });
        written.await.with_context(|| format!("cannot store the record of {}", record.name))
    }
}

fn read_record(path: &Path) -> Option<AdoptionRecord> {
    let record = AdoptionRecord::decode(fs::read(path).ok()?.strip_prefix(HEADER)?).ok()?;
    AdoptionPhase::try_from(record.phase).is_ok().then_some(record)
}

/// Moves a record on to a phase. It never moves back.
pub(super) fn advance(record: &mut AdoptionRecord, phase: AdoptionPhase) {
    if record.phase() < phase {
        record.set_phase(phase);
        record.since = jiff::Timestamp::now().as_second();
    }
}

/// Returns the stacks whose tasks must not start, because Docker's side may still, or again, have the data.
pub(super) fn list_fenced_stacks(records: &[AdoptionRecord]) -> BTreeSet<String> {
    use AdoptionPhase::{Returned, Returning, Stopped};
    let fenced = records.iter().filter(|record| matches!(record.phase(), Stopped | Returning | Returned));
    fenced.map(|record| record.stack.clone()).filter(|stack| !stack.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use wharf_proto::v1::{AdoptedContainer, AdoptedService};

    use super::*;

    #[tokio::test]
    async fn records_outlive_the_agent_and_a_damaged_one_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let directory = dir.path().join("adoptions");
        let create = |name: &str| AdoptionRecord {
            name: name.to_owned(),
            stack: name.to_owned(),
            ..AdoptionRecord::default()
        };
        let records = Records::load(directory.clone());
        records.insert(create("shop")).await.unwrap();
        records.insert(create("blog")).await.unwrap();
        for phase in [AdoptionPhase::Returning, AdoptionPhase::Adopted] {
            records.update("shop", |record| advance(record, phase)).await.unwrap();
        }
        fs::write(directory.join("blog.record"), "damaged").unwrap();

        let records = Records::load(directory);
        assert!(list_fenced_stacks(&records.list().await).iter().eq(["shop"]));
        assert!(records.require(&["shop".to_owned()]).await.is_err(), "it is on its way back");
        assert!(records.insert(create("blog")).await.is_err());
    }

    /// File of the first format, with every field. It has the only way back, so never change these bytes.
    const FIRST_FORMAT: &[u8] = b"wharf adoption 1\n\
        \x0a\x04shop\x12\x05store\x1a\x04plan\
        \x22\x0b\x0a\x02c1\x10\x02\x1a\x03[1]\
        *0\x0a\x04data\x12\x0astore_data\x1a\x03[2]\
        \x22\x04ours(\x010M:\x06theirsB\x0512:34\
        2\x18\x0a\x02s1\x12\x03[3]\x1a\x09\x0a\x03/db\x12\x02v1\x22\x02n1\
        8\x04@\x80\xa4\xa7\xda\x06J\x09\x0a\x02c1\x12\x03webR\x03[4]";

    #[tokio::test]
    async fn a_record_of_the_first_format_stays_readable() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("shop.record"), FIRST_FORMAT).unwrap();
        let container = AdoptedContainer { id: "c1".into(), stop_order: 2, inspection: "[1]".into() };
        let volume = AdoptedVolume {
            source: "data".into(),
            target: "store_data".into(),
            inspection: "[2]".into(),
            fingerprint: "ours".into(),
            is_returned: true,
            returning_inode: 77,
            source_fingerprint: "theirs".into(),
            source_identity: "12:34".into(),
        };
        let service = AdoptedService {
            id: "s1".into(),
            inspection: "[3]".into(),
            held_volumes: [("/db".to_owned(), "v1".to_owned())].into(),
            held_node: "n1".into(),
        };
        let expected = AdoptionRecord {
            name: "shop".into(),
            stack: "store".into(),
            plan: "plan".into(),
            containers: vec![container],
            volumes: vec![volume],
            services: vec![service],
            phase: AdoptionPhase::Returning.into(),
            since: 1_800_000_000,
            revived: [("c1".to_owned(), "web".to_owned())].into(),
            networks: vec!["[4]".to_owned()],
            ..AdoptionRecord::default()
        };
        assert_eq!(Records::load(dir.path().to_owned()).list().await, [expected]);
    }

    #[test]
    fn the_stored_numbers_of_the_phases_keep_their_meaning() {
        use AdoptionPhase::{Adopted, Copying, Delivered, Returned, Returning, Stopped};
        let phases = [Copying, Stopped, Delivered, Adopted, Returning, Returned];
        assert_eq!(phases.map(i32::from), [0, 1, 2, 3, 4, 5]);
    }
}
