//! Requests and answers in HTTP/1 that pass, and requests and answers that are refused.

use std::{
    io::{Read, Write},
    net::TcpStream,
    time::Duration,
};

use wharf_routes::table::Scheme;

use crate::bench::{Bench, echo, echo_in_tunnel, read_body, read_head};

#[test]
fn characters_that_scripts_leave_unencoded_pass() {
    let bench = Bench::start(Scheme::Http, echo);
    let cases: [(&[u8], &str); 4] = [
        (br#"/?q={"a":"<b>"}"#, "/?q={%22a%22:%22%3Cb%3E%22}"),
        (b"/<a>`b`?c=`|^[]\\", "/%3Ca%3E%60b%60?c=`|^[]\\"),
        (b"/caf\xe9?caf\xe9", "/caf%E9?caf%E9"),
        ("/?café".as_bytes(), "/?café"),
    ];
    for (target, expected) in cases {
        let answer = bench.exchange(&[b"GET ", target, b" HTTP/1.0\r\n\r\n"].concat());
        assert!(answer.contains(&format!("GET {expected} HTTP/1.1")), "{answer}");
    }
}

#[test]
fn long_and_folded_headers_of_requests_pass() {
    let bench = Bench::start(Scheme::Http, echo);
    assert_eq!(bench.get("/", &"X-A: b\r\n".repeat(900)).matches("X-A: b").count(), 900);
    assert!(bench.get("/", "X-A: b,\r\n \tc,\r\n\td\r\n").contains("X-A: b, c, d\r\n"));
}

#[test]
fn each_request_of_a_connection_is_repaired_and_no_body() {
    let bench = Bench::start(Scheme::Http, echo);
    let body = "GET /?\"inner\" HTTP/1.1\r\nA: b\r\n c\r\n\r\n".repeat(1000);
    let sized = format!("POST /?\" HTTP/1.1\r\nHost: a\r\nContent-Length: {}\r\n\r\n{body}\r\n", body.len());
    let chunked = "POST /?\" HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\n<\">\r\n0\r\n\r\n";
    let plain = "GET /?\" HTTP/1.1\r\nHost: a\r\n\r\n";
    let mut stream = Bench::connect(bench.http_port);
    let mut send = |requests: &[(&str, &str)], size| {
        let bytes: String = requests.iter().map(|(request, _)| *request).collect();
        bytes.as_bytes().chunks(size).for_each(|part| stream.write_all(part).unwrap());
        for (_, end) in requests {
            let head = read_head(&mut stream);
            let seen = read_body(&mut stream, &head);
            assert!(seen.contains(" /?%22 HTTP/1.1") && seen.ends_with(end), "{head}{seen:.200}");
        }
    };
    for size in [1, 7, usize::MAX] {
        send(&[(plain, ""), (&sized, &body), (plain, "")], size);
        send(&[(chunked, "\r\n0\r\n\r\n")], size);
    }
}

#[test]
fn bytes_after_a_switch_of_the_protocol_are_not_changed() {
    let bench = Bench::start(Scheme::Http, echo_in_tunnel);
    let mut stream = Bench::connect(bench.http_port);
    stream
        .write_all(b"GET /?\" HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
        .unwrap();
    assert!(read_head(&mut stream).starts_with("HTTP/1.1 101"));
    let sent = b"\r\nGET /?\" HTTP/1.1\r\n\r\nGET";
    let mut received = [0; 25];
    stream.write_all(sent).and_then(|()| stream.read_exact(&mut received)).unwrap();
    assert_eq!(&received, sent);
}

#[test]
fn long_and_sloppy_headers_of_answers_pass() {
    let bench = Bench::start(Scheme::Http, |mut stream| {
        read_head(&mut stream);
        let cookies = "Set-Cookie: a=1\r\n".repeat(900);
        let answer =
            format!("HTTP/1.1 200 OK\r\n{cookies}X-A : b\r\nX-B: c;\r\n d\r\nContent-Length : 2\r\n\r\nok");
        stream.write_all(answer.as_bytes()).unwrap();
    });
    let answer = bench.get("/", "");
    assert_eq!(answer.matches("Set-Cookie").count(), 900, "{answer}");
    assert!(
        ["X-A: b\r\n", "X-B: c; d\r\n", "Content-Length: 2\r\n", "\r\n\r\nok"]
            .iter()
            .all(|part| answer.contains(part))
    );
}

#[test]
fn ambiguous_and_invalid_requests_are_refused_and_logged() {
    let bench = Bench::start(Scheme::Http, echo);
    let post = |lines: &str| {
        format!("POST /a?secret HTTP/1.1\r\n{lines}\r\nHost: a\r\n\r\n0\r\n\r\nGET / HTTP/1.0\r\n\r\n")
    };
    let cases = [
        (post("A: b\r\nTransfer-Encoding:\r\n chunked"), 400, "invalid HTTP header"),
        (post("A: b\r\n Transfer-Encoding: chunked"), 400, "invalid HTTP header"),
        (post("Content-Length: 0\r\n 5"), 400, "invalid HTTP header"),
        (post("A: b\r\n "), 400, "invalid HTTP header"),
        (post(" A: b"), 400, "invalid HTTP header"),
        (post("Content-Length : 5"), 400, "invalid HTTP header"),
        (post("Content-Length: 0\r\nContent-Length: 5"), 400, "content-length"),
        (post("Transfer-Encoding: xchunked"), 400, "transfer-encoding"),
        (post(&format!("{}A: b", "A: b\r\n".repeat(1000))), 431, "1000 lines"),
        (post(&format!("A: {}", "b".repeat(70_000))), 431, "64 KiB"),
        ("GET /a b HTTP/1.1\r\nHost: a\r\n\r\n".to_owned(), 400, "invalid HTTP version"),
        ("PROXY TCP4 192.0.2.1 192.0.2.2 1 2\r\n".to_owned(), 400, "--proxy-protocol"),
        ("\x16\x03\x01".to_owned(), 400, "uses TLS"),
    ];
    for (index, (request, status, cause)) in cases.iter().enumerate() {
        let answer = bench.exchange(request.as_bytes());
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")) && !answer.contains("200 OK"),
            "{request:.80?}: {answer}"
        );
        let entry = &bench.read_problems(index + 1)[index];
        assert!(
            entry["DownstreamStatus"] == *status && entry["Problem"].as_str().unwrap().contains(cause),
            "{request:.80?}: {entry}"
        );
    }
    Bench::connect(bench.https_port).write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
    let problems = bench.read_problems(cases.len() + 1);
    assert!(problems[cases.len()]["Problem"].as_str().unwrap().contains("TLS has failed"));
    assert_eq!(problems[0]["RequestPath"], "/a");
}

#[test]
fn a_header_that_never_ends_is_logged() {
    let bench = Bench::start(Scheme::Http, echo);
    assert_eq!(bench.exchange(b"GET /slow HTTP/1.1\r\n"), "");
    assert!(bench.read_problems(1)[0]["Problem"].as_str().unwrap().contains("incomplete after 20 seconds"));
}

#[test]
fn empty_lines_do_not_keep_a_connection_open() {
    let bench = Bench::start(Scheme::Http, echo);
    // The exchange fails long before the limit for an idle connection.
    assert_eq!(bench.exchange(b"\r\n"), "");
}

#[test]
fn a_post_without_a_body_has_a_length() {
    let bench = Bench::start(Scheme::Http, echo);
    assert!(bench.exchange(b"POST / HTTP/1.0\r\n\r\n").contains("Content-Length: 0\r\n"));
    assert!(!bench.get("/", "").contains("Content-Length: 0\r\n"));
}

#[test]
fn the_task_decides_whether_an_upload_begins() {
    let bench = Bench::start(Scheme::Http, |mut stream| {
        let head = read_head(&mut stream);
        if head.contains("/refused") {
            return stream.write_all(b"HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n").unwrap();
        } else if head.contains("/welcome") {
            stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n").unwrap();
        }
        assert_eq!(read_body(&mut stream, &head), "body");
        stream.write_all(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n").unwrap();
    });
    let begin = |path| {
        let mut stream = Bench::connect(bench.http_port);
        write!(stream, "PUT {path} HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n")
            .unwrap();
        (read_head(&mut stream), stream)
    };
    // On a busy machine, the refusal may take longer than the proxy waits.
    assert!((0..10).any(|_| begin("/refused").0.starts_with("HTTP/1.1 401")));
    for path in ["/welcome", "/unaware"] {
        let (head, mut stream) = begin(path);
        assert!(head.starts_with("HTTP/1.1 100"), "{head}");
        stream.write_all(b"body").unwrap();
        assert!(read_head(&mut stream).starts_with("HTTP/1.1 204"));
    }
}

/// Answers each request with its number within the connection, and never closes the connection. `/1`
/// announces a timeout of one second.
fn count_requests(mut stream: TcpStream) {
    for number in 1..u32::MAX {
        let head = read_head(&mut stream);
        if head.is_empty() {
            return;
        }
        let line = if head.starts_with("GET /1 ") { "Keep-Alive: max=9, timeout=1\r\n" } else { "" };
        let answer = format!("HTTP/1.1 200 OK\r\n{line}X-Number: {number}\r\nContent-Length: 0\r\n\r\n");
        stream.write_all(answer.as_bytes()).unwrap();
    }
}

#[test]
fn no_request_goes_to_a_connection_that_its_task_may_be_closing() {
    let bench = Bench::start(Scheme::Http, count_requests);
    // Each thread of the proxy has its own connections to the task, so all requests use one connection.
    let mut stream = Bench::connect(bench.http_port);
    let mut is_on_new_connection = |path: &str| {
        write!(stream, "GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        let head = read_head(&mut stream);
        assert!(head.starts_with("HTTP/1.1 200"), "{head}");
        head.contains("X-Number: 1\r\n")
    };
    for (path, idle_millis) in [("/", 1100), ("/1", 600)] {
        assert!((0..10).any(|_| !is_on_new_connection(path)), "{path}: no connection is reused");
        std::thread::sleep(Duration::from_millis(idle_millis));
        assert!(is_on_new_connection(path), "{path}: a connection is reused after {idle_millis} ms");
    }
}
