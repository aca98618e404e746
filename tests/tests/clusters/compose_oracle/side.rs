//! One side of the comparison, Docker's or Wharf's: its copies of the projects, and their facts.

use super::{Event, hub::Hub, projects::Project};
use nix::sched::{CloneFlags, setns};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Read},
    net::{SocketAddr, TcpStream, UdpSocket},
    path::PathBuf,
    process::Command,
    time::Duration,
};
use wharf_tests::Process;

/// Values by service and fact. Facts of the project have no service. A fact's first word is its kind.
pub type Facts = BTreeMap<(String, String), String>;

pub struct Side {
    directory: PathBuf,
    pub hub: Hub,
    /// Network namespaces of its machines.
    pub machines: Vec<PathBuf>,
}

impl Side {
    pub fn create(directory: PathBuf, machines: Vec<PathBuf>) -> Self {
        fs::create_dir(&directory).expect("create a directory");
        Side { hub: Hub::listen(&directory.join("hub.sock")), directory, machines }
    }

    pub fn write_project(&self, project: &Project, variables: &str) {
        let variables = format!("{variables}SIDE={}\n", self.directory.display());
        project.write(&self.directory.join(&project.name), &variables);
    }

    pub fn edit_project(&self, project: &Project, event: Event) {
        project.edit(&self.directory.join(&project.name), event);
    }

    /// Starts a client in the directory of a project.
    pub fn start_client(&self, mut command: Command, project: &Project, event: Event) -> Process {
        command.current_dir(self.directory.join(&project.name));
        command.env("TYPO", if event == Event::Typo { "-mistyped" } else { "" });
        command.env("SETTING", if event >= Event::Change { "2" } else { "1" });
        command.env("COMPOSE_PROFILES", if event >= Event::Profile { "workers,debug" } else { "workers" });
        Process::spawn(command, &self.directory.join(format!("{}-{event:?}.log", project.name)))
    }

    /// Lets the probes and the user write the name of the event to their files.
    pub fn leave_marks(&self, project: &Project, event: Event) {
        self.hub.ask(&project.name, &format!("{event:?}"));
        let letter = self.directory.join(&project.name).join("inbox/letter");
        fs::write(letter, format!("{event:?}")).expect("write a file");
    }

    /// Returns the present facts. The calling thread can end up in the network of one of the machines.
    pub fn observe(&self, project: &Project, event: Event) -> Facts {
        let mut facts = Facts::new();
        // The notes come first. If they are complete, the reports are not from containers that have to end.
        let notes = self.hub.list_notes(&project.name);
        let reports = self.hub.ask(&project.name, "report");
        let mut values: BTreeMap<(String, String), BTreeSet<String>> = BTreeMap::new();
        let mut add = |service: &str, fact: &str, value: String| {
            values.entry((service.to_owned(), fact.to_owned())).or_default().insert(value);
        };
        // A container can become healthy after its event has been compared.
        for entry in notes.iter().filter(|(_, note)| note != "healthy") {
            let count = notes.iter().filter(|other| *other == entry).count();
            add(&entry.0, "notes", format!("{count} × {}", entry.1));
        }
        for (service, lines) in &reports {
            add(service, "running", reports.iter().filter(|(other, _)| other == service).count().to_string());
            for (fact, value) in lines.iter().filter_map(|line| line.split_once('\t')) {
                add(service, fact, value.to_owned());
            }
        }
        facts.extend(values.into_iter().map(|(key, all)| (key, Vec::from_iter(all).join(" | "))));
        let of_project =
            [self.ask_ports(project), self.list_inbox(project), check_order(project, event, &notes)];
        facts.extend(of_project.concat().into_iter().map(|(fact, value)| ((String::new(), fact), value)));
        facts
    }

    /// Returns who answers at the published ports, on the machine that has most of them.
    fn ask_ports(&self, project: &Project) -> Vec<(String, String)> {
        let addresses = project.list_directives("#ask ");
        let answers = self.machines.iter().map(|machine| {
            setns(fs::File::open(machine).expect("open a namespace"), CloneFlags::CLONE_NEWNET)
                .expect("enter it");
            let ask = |address: &&str| Some((format!("port {address}"), ask_port(address).ok()??));
            Vec::from_iter(addresses.iter().filter_map(ask))
        });
        answers.max_by_key(Vec::len).unwrap_or_default()
    }

    fn list_inbox(&self, project: &Project) -> Vec<(String, String)> {
        let entries = fs::read_dir(self.directory.join(&project.name).join("inbox")).expect("list the inbox");
        let read = |entry: fs::DirEntry| {
            let text = fs::read_to_string(entry.path()).unwrap_or_default();
            (format!("files ./inbox/{}", entry.file_name().display()), text)
        };
        entries.flatten().map(read).collect()
    }
}

/// Returns the service that answers at `ADDRESS:PORT` or `ADDRESS:PORT/udp`.
fn ask_port(text: &str) -> io::Result<Option<String>> {
    let address: SocketAddr = text.trim_end_matches("/udp").parse().expect("an address with a port");
    let (timeout, mut answer) = (Duration::from_secs(1), [0; 64]);
    let length = if text.ends_with("/udp") {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.set_read_timeout(Some(timeout))?;
        socket.connect(address)?;
        socket.send(b"?")?;
        socket.recv(&mut answer)?
    } else {
        let mut stream = TcpStream::connect_timeout(&address, timeout)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.read(&mut answer)?
    };
    Ok(String::from_utf8_lossy(&answer[..length]).split_whitespace().next().map(str::to_owned))
}

/// Returns whether the notes are in the orders that the project names for this event.
fn check_order(project: &Project, event: Event, notes: &[(String, String)]) -> Vec<(String, String)> {
    let start = match event {
        Event::Up | Event::UpAgain => "#order up: ",
        Event::Rename => "#order rename: ",
        Event::Down => "#order down: ",
        _ => return Vec::new(),
    };
    let lines = Vec::from_iter(notes.iter().map(|(service, note)| format!("{service} {note}")));
    let check = |order: &str| {
        let (earlier, later) = order.split_once(" < ").expect("an order has two notes");
        let last = lines.iter().rposition(|line| line.starts_with(earlier));
        let first = lines.iter().position(|line| line.starts_with(later));
        (format!("order {order}"), last.zip(first).is_some_and(|(last, first)| last < first).to_string())
    };
    project.list_directives(start).into_iter().map(check).collect()
}
