//! Sends a request to Docker's socket and prints the response: `request METHOD PATH [JSON]`.

use std::{
    io::{self, Write},
    os::unix::net::UnixStream,
};

fn main() -> io::Result<()> {
    let argument = |index| std::env::args().nth(index).unwrap_or_default();
    let method = argument(1);
    let path = argument(2);
    let body = argument(3);
    let mut socket = UnixStream::connect("/var/run/docker.sock")?;
    let headers = format!("Host: docker\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}", body.len());
    socket.write_all(format!("{method} {path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes())?;
    io::copy(&mut socket, &mut io::stdout()).map(drop)
}
