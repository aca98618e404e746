//! Requests and answers in HTTP/2, mostly with curl as the client.

use std::{
    convert::Infallible,
    io::{Read, Write},
    net::TcpStream,
    process::Command,
    time::{Duration, Instant},
};

use http::{Request, Response};
use hyper::{body::Incoming, server::conn::http2::Builder, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use wharf_routes::table::Scheme;

use crate::bench::{Bench, echo, read_head};

/// Returns the header and the body of the answer.
fn fetch(bench: &Bench, target: &str, options: &[&str]) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-sig", "--noproxy", "*", "--max-time", "60", "--http2-prior-knowledge"]).args(options);
    let output = curl.arg(format!("http://127.0.0.1:{}{target}", bench.http_port)).output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[test]
fn characters_that_scripts_leave_unencoded_pass() {
    let bench = Bench::start(Scheme::Http, echo);
    // curl compresses only the targets that become shorter.
    for text in [String::new(), "a".repeat(300)] {
        let answer = fetch(&bench, &format!(r#"/<a>?q={{"b":"{text}"}}"#), &["-d", "<\">"]);
        assert!(
            answer.contains(&format!("POST /%3Ca%3E?q={{%22b%22:%22{text}%22}} HTTP/1.1"))
                && answer.ends_with("<\">"),
            "{answer}"
        );
    }
    assert_eq!(bench.read_problems(2), Vec::<serde_json::Value>::new());
}

#[test]
fn invalid_requests_and_frames_are_logged() {
    let bench = Bench::start(Scheme::Http, echo);
    assert!(!fetch(&bench, "/", &["--request-target", "/a b"]).contains("200"));
    assert!(bench.read_problems(1)[0]["Problem"].as_str().unwrap().contains("invalid target"));
    // The second frame has data for stream 0.
    let mut stream = Bench::connect(bench.http_port);
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\0\0\0\0\0\0\0").unwrap();
    assert!(bench.read_problems(2)[1]["Problem"].as_str().unwrap().contains("HTTP/2 has failed"));
}

fn answer_with_cookies(stream: TcpStream) {
    let service = service_fn(async |_: Request<Incoming>| {
        let response =
            (0..20).fold(Response::builder(), |response, _| response.header("set-cookie", "a".repeat(3000)));
        Ok::<_, Infallible>(response.body(String::new()).unwrap())
    });
    stream.set_nonblocking(true).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let stream = TokioIo::new(tokio::net::TcpStream::from_std(stream).unwrap());
        drop(Builder::new(TokioExecutor::new()).serve_connection(stream, service).await);
    });
}

#[test]
fn a_large_header_of_a_task_passes() {
    let answer = Bench::start(Scheme::H2c, answer_with_cookies).get("/", "");
    assert_eq!(answer.matches("Set-Cookie").count(), 20, "{answer:.200}");
}

/// Refuses a request before it has read the body.
fn refuse_upload(mut stream: TcpStream) {
    read_head(&mut stream);
    stream
        .write_all(
            b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 12\r\nConnection: close\r\n\r\nlog in first",
        )
        .unwrap();
    drop(std::io::copy(&mut stream, &mut std::io::sink()));
}

#[test]
fn the_answer_to_a_refused_upload_arrives() {
    let bench = Bench::start(Scheme::Http, refuse_upload);
    let film = tempfile::NamedTempFile::new().unwrap();
    film.as_file().set_len(20 << 20).unwrap();
    for _ in 0..3 {
        let answer = fetch(&bench, "/film", &["-T", film.path().to_str().unwrap()]);
        assert!(answer.starts_with("HTTP/2 401") && answer.ends_with("log in first"), "{answer}");
    }
}

#[test]
fn a_refused_upload_that_goes_on_is_reset_after_a_while() {
    const DATA: u8 = 0;
    const RESET: u8 = 3;
    let bench = Bench::start(Scheme::Http, refuse_upload);
    let mut stream = Bench::connect(bench.http_port);
    let started = Instant::now();
    // Empty settings; the header of `POST http://a/`; and one byte of a body that never ends.
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    stream.write_all(b"\0\0\x06\x01\x04\0\0\0\x01\x83\x86\x84\x01\x01a").unwrap();
    stream.write_all(b"\0\0\x01\0\0\0\0\0\x01x").unwrap();
    let mut body = Vec::new();
    loop {
        let mut head = [0; 9];
        stream.read_exact(&mut head).unwrap();
        let mut payload = vec![0; usize::from(u16::from_be_bytes([head[1], head[2]]))];
        stream.read_exact(&mut payload).unwrap();
        match head[3] {
            DATA => body.extend(payload),
            RESET => break,
            _ => {}
        }
    }
    assert_eq!(String::from_utf8_lossy(&body), "log in first");
    assert!(started.elapsed() > Duration::from_secs(1), "the reset came right behind the answer");
}
