//! Web server for test images. Each response contains the host name of the container and the address of the
//! client. Connections stay open for further requests. After SIGTERM, the next response on each connection
//! closes it, and the server exits when no connection is left. The tests compile this file statically and
//! only with the standard library, so that an image needs no other files.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

static IS_STOPPING: AtomicBool = AtomicBool::new(false);
static OPEN_CONNECTIONS: AtomicUsize = AtomicUsize::new(0);

const SIGTERM: i32 = 15;

unsafe extern "C" {
    fn signal(number: i32, handler: extern "C" fn(i32)) -> usize;
}

extern "C" fn stop(_: i32) {
    IS_STOPPING.store(true, Ordering::SeqCst);
}

fn main() {
    // SAFETY: the handler only stores to an atomic.
    unsafe { signal(SIGTERM, stop) };
    let port: u16 = std::env::args().nth(1).and_then(|port| port.parse().ok()).unwrap_or(80);
    let name = std::fs::read_to_string("/etc/hostname").unwrap_or_default().trim().to_owned();
    let address = std::env::args().nth(2).filter(|text| text.parse::<std::net::IpAddr>().is_ok());
    // The IPv6 socket accepts IPv4 clients too. The second address is for hosts without IPv6.
    let listener = TcpListener::bind((address.as_deref().unwrap_or("::"), port))
        .or_else(|_| TcpListener::bind(("0.0.0.0", port)))
        .expect("the port is free");
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let name = name.clone();
            // Counted before the thread starts, so that the server does not exit before it has served the
            // connection.
            OPEN_CONNECTIONS.fetch_add(1, Ordering::SeqCst);
            std::thread::spawn(move || {
                let _ = serve(stream, &name);
                OPEN_CONNECTIONS.fetch_sub(1, Ordering::SeqCst);
            });
        }
    });
    // After SIGTERM, the server continues until no connection is open.
    while !IS_STOPPING.load(Ordering::SeqCst) || OPEN_CONNECTIONS.load(Ordering::SeqCst) > 0 {
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn serve(stream: TcpStream, name: &str) -> std::io::Result<()> {
    stream.set_nodelay(true)?;
    let client_address = stream.peer_addr()?.ip().to_canonical();
    let mut writer = stream.try_clone()?;
    let mut reader = BufReader::new(stream);
    loop {
        let mut close = false;
        let mut line = String::new();
        loop {
            line.clear();
            if reader.read_line(&mut line)? == 0 {
                return Ok(());
            }
            close |= line.to_ascii_lowercase().starts_with("connection: close");
            if line == "\r\n" {
                break;
            }
        }
        close |= IS_STOPPING.load(Ordering::SeqCst);
        let body = format!("{name} {client_address}\n");
        let connection = if close { "close" } else { "keep-alive" };
        let head =
            format!("HTTP/1.1 200 OK\r\nConnection: {connection}\r\nContent-Length: {}\r\n\r\n", body.len());
        writer.write_all((head + &body).as_bytes())?;
        if close {
            return Ok(());
        }
    }
}
