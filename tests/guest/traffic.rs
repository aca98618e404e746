//! Measures the throughput of networks with a server and a client. The client prints the number of bits,
//! requests or connections per second. The benchmarks compile this file statically and only with the standard
//! library, so that the program runs in any container.
//!
//!     traffic serve PORT
//!     traffic bits|requests|connections ADDRESS:PORT SECONDS

use std::io::{Read, Result, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

/// Number of threads that open connections in parallel.
const CLIENTS: usize = 4;

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args.as_slice() {
        [_, "serve", port] => {
            let listener =
                TcpListener::bind(("0.0.0.0", port.parse().expect("a port"))).expect("the port is free");
            for stream in listener.incoming().flatten() {
                std::thread::spawn(move || serve(stream));
            }
        }
        [_, kind, address, seconds] => {
            let address = address.parse().expect("an address");
            let seconds = seconds.parse().expect("a number");
            let time = Duration::from_secs(seconds);
            let rate = match *kind {
                "bits" => bits(address, time).expect("the server takes all"),
                "requests" => requests(address, time).expect("the server answers"),
                "connections" => connections(address, time),
                _ => panic!("{kind} is none of bits, requests and connections"),
            };
            println!("{rate:.0}");
        }
        _ => panic!("traffic serve PORT, or traffic bits|requests|connections ADDRESS:PORT SECONDS"),
    }
}

/// Serves one connection. Its first byte selects the measurement: `b` for bits, `r` for requests, `c` for
/// connections.
fn serve(mut stream: TcpStream) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut kind = [0];
    stream.read_exact(&mut kind)?;
    let mut buffer = vec![0; 256 << 10];
    match kind[0] {
        b'b' => {
            while stream.read(&mut buffer)? > 0 {}
            stream.write_all(b".")
        }
        b'r' => loop {
            match stream.read(&mut buffer)? {
                0 => return Ok(()),
                count => stream.write_all(&buffer[..count])?,
            }
        },
        _ => stream.write_all(b"."),
    }
}

fn open(address: SocketAddr, kind: &[u8; 1]) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.write_all(kind)?;
    Ok(stream)
}

/// Returns the number of bits per second that one connection transfers.
fn bits(address: SocketAddr, time: Duration) -> Result<f64> {
    let mut stream = open(address, b"b")?;
    let block = vec![7; 128 << 10];
    let start = Instant::now();
    let mut sent = 0;
    while start.elapsed() < time {
        stream.write_all(&block)?;
        sent += block.len();
    }
    stream.shutdown(std::net::Shutdown::Write)?;
    // The server responds with one byte after it has received everything.
    stream.read_exact(&mut [0])?;
    Ok(sent as f64 * 8.0 / start.elapsed().as_secs_f64())
}

/// Returns the number of requests of 64 bytes per second. They are sent one after another on one connection.
fn requests(address: SocketAddr, time: Duration) -> Result<f64> {
    let mut stream = open(address, b"r")?;
    let mut message = [7; 64];
    let start = Instant::now();
    let mut count = 0u32;
    while start.elapsed() < time {
        stream.write_all(&message)?;
        stream.read_exact(&mut message)?;
        count += 1;
    }
    Ok(f64::from(count) / start.elapsed().as_secs_f64())
}

/// Returns the number of connections per second. The server sends one byte on each connection and closes it.
fn connections(address: SocketAddr, time: Duration) -> f64 {
    let client = move || {
        let start = Instant::now();
        let mut count = 0u32;
        while start.elapsed() < time {
            let mut stream = open(address, b"c").expect("the server takes connections");
            let mut response = Vec::new();
            stream.read_to_end(&mut response).expect("the server answers");
            count += 1;
        }
        f64::from(count) / start.elapsed().as_secs_f64()
    };
    let clients: Vec<_> = (0..CLIENTS).map(|_| std::thread::spawn(client)).collect();
    clients.into_iter().map(|client| client.join().expect("a client ends")).sum()
}
