//! The socket at which probes reach the test. Unlike a shared directory, a mounted socket binds no task to a
//! node. A probe's first line has its project, its service, and a note. After the note `serve`, it waits for
//! requests.

use std::{
    collections::BTreeMap,
    fs,
    io::{BufRead, BufReader, Write},
    os::unix::{
        fs::PermissionsExt,
        net::{UnixListener, UnixStream},
    },
    path::Path,
    sync::{Arc, Mutex},
    thread,
    time::Duration,
};

/// Messages that the probes of a project have sent.
#[derive(Default)]
struct Inbox {
    /// Notes since the last event in their order, each with its service.
    notes: Vec<(String, String)>,
    /// Open connections, each with its service.
    probes: Vec<(String, BufReader<UnixStream>)>,
}

#[derive(Clone, Default)]
pub struct Hub(Arc<Mutex<BTreeMap<String, Inbox>>>);

impl Hub {
    pub fn listen(path: &Path) -> Self {
        let listener = UnixListener::bind(path).expect("create a socket");
        fs::set_permissions(path, fs::Permissions::from_mode(0o777)).expect("set a mode");
        let hub = Hub::default();
        let shared = hub.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                shared.receive(stream);
            }
        });
        hub
    }

    fn receive(&self, stream: UnixStream) {
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("set a timeout");
        let mut connection = BufReader::new(stream);
        let line = read_line(&mut connection).unwrap_or_default();
        let words = Vec::from_iter(line.splitn(3, ' '));
        let [project, service, note] = words[..] else { return };
        if note == "serve" {
            self.use_inbox(project, |inbox| inbox.probes.push((service.to_owned(), connection)));
        } else {
            // The probe continues when the connection is closed.
            self.use_inbox(project, |inbox| inbox.notes.push((service.to_owned(), note.to_owned())));
        }
    }

    pub fn list_notes(&self, project: &str) -> Vec<(String, String)> {
        self.use_inbox(project, |inbox| inbox.notes.clone())
    }

    pub fn clear_notes(&self, project: &str) {
        self.use_inbox(project, |inbox| inbox.notes.clear());
    }

    /// Sends a request to all probes of a project. Returns the service and the lines of each that answers.
    pub fn ask(&self, project: &str, request: &str) -> Vec<(String, Vec<String>)> {
        let mut probes = self.use_inbox(project, |inbox| std::mem::take(&mut inbox.probes));
        probes.retain_mut(|(_, connection)| writeln!(connection.get_mut(), "{request}").is_ok());
        let mut answers = Vec::new();
        probes.retain_mut(|(service, connection)| {
            let mut lines = Vec::new();
            while let Some(line) = read_line(connection) {
                if line.is_empty() {
                    answers.push((service.clone(), lines));
                    return true;
                }
                lines.push(line);
            }
            false
        });
        self.use_inbox(project, |inbox| inbox.probes.extend(probes));
        answers
    }

    fn use_inbox<T>(&self, project: &str, action: impl FnOnce(&mut Inbox) -> T) -> T {
        action(self.0.lock().expect("no thread has panicked").entry(project.to_owned()).or_default())
    }
}

/// Returns `None` if the probe has ended.
fn read_line(connection: &mut BufReader<UnixStream>) -> Option<String> {
    let mut line = String::new();
    connection.read_line(&mut line).ok()?;
    line.strip_suffix('\n').map(str::to_owned)
}
