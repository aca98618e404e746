//! Test traffic between containers and from other machines.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use wharf_agent::network::Attachment;

/// Runs a closure in a network namespace.
pub fn inside<T: Send + 'static>(netns: &Path, work: impl FnOnce() -> T + Send + 'static) -> T {
    let file = std::fs::File::open(netns).unwrap();
    let thread = std::thread::spawn(move || {
        setns(file, CloneFlags::CLONE_NEWNET).unwrap();
        work()
    });
    thread.join().unwrap()
}

/// Answers this number of connections inside a task's network, each with the client's address. Then stops
/// listening, so that another call can use the port.
pub fn serve_connections(at: &Attachment, port: u16, connections: usize) {
    let (ready, wait) = std::sync::mpsc::channel();
    let netns = at.netns.clone();
    std::thread::spawn(move || {
        inside(&netns, move || {
            let listener = TcpListener::bind(("::", port)).unwrap();
            ready.send(()).unwrap();
            for _ in 0..connections {
                let (mut stream, from) = listener.accept().unwrap();
                stream.write_all(from.ip().to_canonical().to_string().as_bytes()).unwrap();
            }
        });
    });
    wait.recv_timeout(Duration::from_secs(10)).unwrap();
}

/// Connects to a server of [`serve_connections`], and returns the client's address that it sees.
pub fn client_address_seen_by(server: SocketAddr) -> String {
    read_answer(server, Duration::from_secs(10)).unwrap()
}

/// Connects to an address and returns what it sends, or an error after the timeout.
pub fn read_answer(address: SocketAddr, timeout: Duration) -> std::io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    Ok(text)
}
