//! Record outside of the cluster, which no return can change: the confirmed rows, and the starts of the
//! application.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufRead, BufReader, Write},
    net::TcpListener,
    sync::{Arc, Mutex, MutexGuard},
    thread,
    time::Duration,
};
use wharf_tests::{Cluster, ledger::connect, wait_until};

/// Way of a client to the application, which first runs on a1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Entry {
    /// Route, through the proxy of a2.
    Route,
    /// Port on all nodes, through a2.
    Port,
    /// Port on 127.0.0.1 of a1.
    Loopback,
}

#[derive(Default)]
pub struct Record {
    /// Rows that the data with each schema must have.
    pub rows: BTreeMap<u8, BTreeSet<String>>,
    /// All rows that were ever confirmed, each named `WRITER-NUMBER`.
    pub confirmed: BTreeSet<String>,
    /// Starts of the application, as `VERSION on DATA`.
    pub starts: Vec<String>,
}

impl Record {
    /// Records an answer of the database, which is `added ROW SCHEMA`. Returns false for any other text.
    fn confirm(&mut self, answer: &str) -> bool {
        let words = Vec::from_iter(answer.split_whitespace());
        let ["added", row, schema] = words[..] else { return false };
        let Ok(schema) = schema.parse::<u8>() else { return false };
        self.rows.entry(schema).or_default().insert(row.to_owned());
        self.confirmed.insert(row.to_owned());
        true
    }
}

/// Clients that write until this is dropped, and a server to which the containers report.
pub struct Ledger {
    record: Arc<Mutex<Record>>,
    writers: Vec<String>,
}

fn add_row(address: &str, row: &str) -> io::Result<String> {
    let mut stream = connect(address)?;
    // A route lets requests wait.
    stream.set_read_timeout(Some(Duration::from_secs(10)))?;
    stream.write_all(format!("GET /cgi-bin/add?{row} HTTP/1.0\r\nHost: wiki.test\r\n\r\n").as_bytes())?;
    let answer = io::read_to_string(stream)?;
    Ok(answer.lines().rfind(|line| line.starts_with("added ")).unwrap_or_default().to_owned())
}

impl Ledger {
    pub fn start(cluster: &Cluster, entries: &[Entry]) -> Self {
        let record = Arc::new(Mutex::new(Record::default()));
        let bound = cluster.client_host().spawn(async { TcpListener::bind("10.88.0.2:9000") });
        let listener = bound.join().expect("the thread has ended").expect("listen for reports");
        let shared = Arc::downgrade(&record);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let Some(record) = shared.upgrade() else { return };
                let mut line = String::new();
                stream.set_read_timeout(Some(Duration::from_secs(10))).expect("set a timeout");
                if BufReader::new(&stream).read_line(&mut line).is_ok() && line.ends_with('\n') {
                    let mut record = record.lock().expect("no thread has panicked");
                    if !record.confirm(&line) && line.contains(" on ") {
                        record.starts.push(line.trim().to_owned());
                    }
                }
            }
        });
        let mut writers = vec!["worker".to_owned()];
        for entry in entries {
            let (host, address) = match entry {
                Entry::Route => (cluster.client_host(), "10.88.0.32:80"),
                Entry::Port => (cluster.client_host(), "10.88.0.32:8000"),
                Entry::Loopback => (cluster.agent_host(0), "127.0.0.1:8001"),
            };
            let (name, shared) = (format!("{entry:?}"), Arc::downgrade(&record));
            writers.push(name.clone());
            drop(host.spawn(async move {
                for number in 1..u64::MAX {
                    let answer = add_row(address, &format!("{name}-{number}")).unwrap_or_default();
                    let Some(record) = shared.upgrade() else { return };
                    record.lock().expect("no thread has panicked").confirm(&answer);
                    thread::sleep(Duration::from_millis(200));
                }
            }));
        }
        Ledger { record, writers }
    }

    pub fn lock(&self) -> MutexGuard<'_, Record> {
        self.record.lock().expect("no thread has panicked")
    }

    /// Waits until each writer has another row in the data with this schema.
    fn wait_for_writes(&self, schema: u8) {
        let known = self.lock().confirmed.clone();
        let list_silent = || {
            let rows = self.lock().rows.get(&schema).cloned().unwrap_or_default();
            let is_silent =
                |writer: &&String| !rows.difference(&known).any(|row| row.starts_with(writer.as_str()));
            Vec::from_iter(self.writers.iter().filter(is_silent).cloned())
        };
        wait_until("no writer is without a new row", 60, list_silent, Vec::is_empty);
    }

    /// Checks that of all confirmed rows, the database has exactly those of this schema.
    #[track_caller]
    pub fn check(&self, schema: u8, read: impl FnOnce() -> String) {
        self.wait_for_writes(schema);
        let (mut rows, confirmed) = {
            let record = self.lock();
            (record.rows.clone(), record.confirmed.clone())
        };
        let expected = rows.remove(&schema).unwrap_or_default();
        assert_eq!(rows.get(&2), None, "rows were confirmed during a migration that has failed");
        let text = read();
        let stored = BTreeSet::from_iter(text.lines().filter_map(|line| line.strip_suffix(';')));
        let lost = Vec::from_iter(expected.iter().filter(|row| !stored.contains(row.as_str())));
        assert!(lost.is_empty(), "of {} confirmed rows, these are lost: {lost:?}", expected.len());
        let left =
            Vec::from_iter(confirmed.difference(&expected).filter(|row| stored.contains(row.as_str())));
        assert!(left.is_empty(), "these rows are not set aside: {left:?}");
    }
}
