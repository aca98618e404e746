//! Tests the timeouts of the proxy.

use std::{
    convert::Infallible,
    future::poll_fn,
    io::{ErrorKind, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    pin::pin,
    thread,
    time::{Duration, Instant},
};

use http::{Request, Response};
use http_body::Body;
use hyper::{body::Incoming, server::conn::http2::Builder, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::sys::socket::{Backlog, listen};
use wharf_routes::table::Scheme;

use crate::bench::{Bench, echo, read_head};

/// Address of a task that listens only if a test makes it.
const SECOND_TASK: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Request that the proxy must not send twice.
const POST: &[u8] = b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbody";

/// Sends a request, and checks that it gets no answer at once.
fn begin_waiting_request(bench: &Bench) -> TcpStream {
    let mut stream = Bench::connect(bench.http_port);
    let timeout = stream.read_timeout().unwrap();
    stream.write_all(POST).unwrap();
    stream.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
    assert_eq!(stream.read(&mut [0]).unwrap_err().kind(), ErrorKind::WouldBlock);
    stream.set_read_timeout(timeout).unwrap();
    stream
}

#[test]
fn a_request_goes_to_another_task_if_one_refuses_the_connection() {
    let bench = Bench::start(Scheme::Http, echo);
    bench.set_tasks(&[SECOND_TASK, Ipv4Addr::LOCALHOST]);
    for _ in 0..2 {
        let answer = bench.exchange(POST);
        assert!(answer.starts_with("HTTP/1.1 200") && answer.ends_with("body"), "{answer}");
    }
}

#[test]
fn a_request_waits_for_the_successor_of_the_last_task() {
    let bench = Bench::start(Scheme::Http, echo);
    bench.set_tasks(&[]);
    let mut stream = begin_waiting_request(&bench);
    bench.set_tasks(&[Ipv4Addr::LOCALHOST]);
    assert!(read_head(&mut stream).starts_with("HTTP/1.1 200"));
}

#[test]
fn a_request_waits_for_a_new_task_to_listen() {
    let bench = Bench::start(Scheme::Http, echo);
    bench.set_tasks(&[SECOND_TASK]);
    let mut stream = begin_waiting_request(&bench);
    let task = TcpListener::bind((SECOND_TASK, bench.task_port)).unwrap();
    thread::spawn(move || echo(task.accept().unwrap().0));
    assert!(read_head(&mut stream).starts_with("HTTP/1.1 200"));
}

/// The checks only wait, so they share their three minutes.
#[test]
fn waits_end_at_their_limits() {
    let checks = [
        check_missing_task,
        check_refusing_task,
        check_silent_task,
        check_uploads,
        check_download,
        check_http2_download,
        check_idle_connection,
        check_slow_answer,
    ];
    thread::scope(|scope| checks.into_iter().for_each(|check| drop(scope.spawn(check))));
}

/// Checks that `wait` takes some seconds. A busy machine may add to them.
#[track_caller]
fn assert_duration(seconds: u64, wait: impl FnOnce()) {
    let started = Instant::now();
    wait();
    assert!((seconds..seconds + 19).contains(&started.elapsed().as_secs()), "{:?}", started.elapsed());
}

/// Replaces the tasks, and checks the status and the delay of the next answer.
#[track_caller]
fn assert_refusal(bench: &Bench, tasks: &[Ipv4Addr], status: &str, seconds: u64) {
    assert_duration(seconds, || {
        bench.set_tasks(tasks);
        assert_eq!(&bench.exchange(POST)[9..12], status);
    });
}

fn check_missing_task() {
    assert_refusal(&Bench::start(Scheme::Http, echo), &[], "503", 30);
}

fn check_refusing_task() {
    assert_refusal(&Bench::start(Scheme::Http, echo), &[SECOND_TASK], "502", 10);
}

fn check_silent_task() {
    let bench = Bench::start(Scheme::Http, echo);
    // The kernel ignores new connections while one waits in this queue.
    let task = TcpListener::bind((SECOND_TASK, bench.task_port)).unwrap();
    listen(&task, Backlog::new(0).unwrap()).unwrap();
    let _waiting = TcpStream::connect(task.local_addr().unwrap()).unwrap();
    assert_refusal(&bench, &[SECOND_TASK], "504", 10);
}

/// Opens a connection with HTTP/2, and sends the header of its first request. `fields` are encoded with
/// HPACK.
fn begin_http2_request(bench: &Bench, fields: &[u8], has_body: bool) -> TcpStream {
    let start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    // The scheme is http, the path is /, and the host is a.
    let fields = [b"\x86\x84\x01\x01a", fields].concat();
    let frame = [0, 0, u8::try_from(fields.len()).unwrap(), 1, if has_body { 4 } else { 5 }, 0, 0, 0, 1];
    let mut stream = Bench::connect(bench.http_port);
    stream.write_all(&[&start[..], &frame, &fields].concat()).unwrap();
    stream
}

/// Answers with HTTP/2 at the end of each request's body.
fn answer_after_body(stream: TcpStream) {
    let service = service_fn(async |request: Request<Incoming>| {
        let mut body = pin!(request.into_body());
        while let Some(Ok(_)) = poll_fn(|cx| body.as_mut().poll_frame(cx)).await {}
        Ok::<_, Infallible>(Response::new(String::new()))
    });
    stream.set_nonblocking(true).unwrap();
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        let stream = TokioIo::new(tokio::net::TcpStream::from_std(stream).unwrap());
        drop(Builder::new(TokioExecutor::new()).serve_connection(stream, service).await);
    });
}

/// A call of gRPC pauses for longer than the upload that is refused meanwhile.
fn check_uploads() {
    let of_grpc = Bench::start(Scheme::H2c, answer_after_body);
    // The method is POST.
    let mut call = begin_http2_request(&of_grpc, b"\x83\x0f\x10\x10application/grpc", true);
    let bench = Bench::start(Scheme::Http, |mut stream| drop(stream.read_to_end(&mut Vec::new())));
    assert_duration(60, || {
        let mut stream = Bench::connect(bench.http_port);
        stream.write_all(&POST[..POST.len() - 1]).unwrap();
        assert_eq!(&read_head(&mut stream)[9..12], "408");
    });
    // This empty frame ends the body.
    call.write_all(b"\0\0\0\0\x01\0\0\0\x01").unwrap();
    assert_eq!(of_grpc.read_log(1)[0]["DownstreamStatus"], 200);
}

fn answer_endlessly(mut stream: TcpStream) {
    read_head(&mut stream);
    stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
    while stream.write_all(&[0; 16384]).is_ok() {}
}

fn check_download() {
    let bench = Bench::start(Scheme::Http, answer_endlessly);
    assert_duration(60, || {
        let mut stream = Bench::connect(bench.http_port);
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        // A request is logged when it has ended.
        bench.read_log(1);
    });
}

/// The client reads all frames, but never allows more than the first 64 KiB of the body.
fn check_http2_download() {
    let bench = Bench::start(Scheme::Http, answer_endlessly);
    // The method is GET.
    assert_duration(60, || drop(begin_http2_request(&bench, b"\x82", false).read_to_end(&mut Vec::new())));
}

fn check_idle_connection() {
    let bench = Bench::start(Scheme::Http, echo);
    let mut stream = Bench::connect(bench.http_port);
    stream.set_read_timeout(Some(Duration::from_secs(300))).unwrap();
    assert_duration(180, || {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        assert!(read_head(&mut stream).starts_with("HTTP/1.1 200"));
        stream.read_to_end(&mut Vec::new()).unwrap();
    });
}

/// The task is silent for longer than any limit of the proxy.
fn check_slow_answer() {
    let bench = Bench::start(Scheme::Http, |stream| {
        thread::sleep(Duration::from_secs(183));
        echo(stream);
    });
    let mut stream = Bench::connect(bench.http_port);
    stream.set_read_timeout(Some(Duration::from_secs(300))).unwrap();
    stream.write_all(POST).unwrap();
    assert!(read_head(&mut stream).starts_with("HTTP/1.1 200"));
}
