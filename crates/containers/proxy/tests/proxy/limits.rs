//! Tests the confinement of the proxy, the data that it drops, and its limits for each client.

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
};

use wharf_routes::table::{Options, Scheme};

use crate::bench::{Bench, echo, read_head};

#[test]
fn the_proxy_sees_only_the_directory_of_its_log() {
    let bench = Bench::start(Scheme::Http, echo);
    let root = fs::read_link(format!("/proc/{}/root", bench.process.id())).unwrap();
    assert_eq!(root, bench.directory.path().canonicalize().unwrap());
}

#[test]
fn the_header_of_an_answer_has_at_most_256_kib_and_1000_lines() {
    // The path has the number of lines, and the length of each.
    let bench = Bench::start(Scheme::Http, |mut stream| {
        let head = read_head(&mut stream);
        let numbers: Vec<usize> = head.split(['/', ' ']).filter_map(|part| part.parse().ok()).collect();
        let lines = format!("X-A: {}\r\n", "a".repeat(numbers[1])).repeat(numbers[0]);
        // The proxy may close the connection before the end.
        let _ = stream.write_all(format!("HTTP/1.1 204 No Content\r\n{lines}\r\n").as_bytes());
    });
    for (path, status) in [("/25/10000", 204), ("/200/10000", 502), ("/1000/1", 204), ("/1001/1", 502)] {
        let answer = bench.get(path, "");
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{path}: {answer:.200}");
    }
}

#[test]
fn interim_answers_are_dropped() {
    let bench = Bench::start(Scheme::Http, |mut stream| {
        read_head(&mut stream);
        let answers = "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 204 No Content\r\n\r\n";
        stream.write_all(answers.as_bytes()).unwrap();
    });
    let answer = bench.get("/", "");
    assert!(answer.starts_with("HTTP/1.1 204") && !answer.contains("Link"), "{answer}");
}

#[test]
fn trailers_of_requests_are_dropped() {
    let answer = Bench::start(Scheme::Http, echo).exchange(
        b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\nTrailer: X-Sum\r\n\r\n\
          4\r\nbody\r\n0\r\nX-Sum: 7\r\n\r\n",
    );
    assert!(answer.ends_with("4\r\nbody\r\n0\r\n\r\n"), "{answer}");
}

#[test]
fn trailers_of_answers_pass_if_both_sides_announce_them() {
    let bench = Bench::start(Scheme::Http, |mut stream| {
        let line = if read_head(&mut stream).contains("/named") { "Trailer: X-Sum\r\n" } else { "" };
        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n{line}");
        stream.write_all(format!("{head}\r\n2\r\nok\r\n0\r\nX-Sum: 7\r\n\r\n").as_bytes()).unwrap();
    });
    let asking = "TE: trailers\r\n";
    for (path, lines, passes) in [("/named", asking, true), ("/named", "", false), ("/", asking, false)] {
        let answer = bench.get(path, lines);
        assert_eq!(answer.to_lowercase().contains("x-sum: 7"), passes, "{lines}{answer}");
    }
}

#[test]
fn a_websocket_has_the_forwarded_scheme_of_http() {
    let bench = Bench::start(Scheme::Http, echo);
    let answer = bench.get("/", "Connection: Upgrade\r\nUpgrade: websocket\r\n");
    assert!(
        answer.contains("Upgrade: websocket") && answer.contains("X-Forwarded-Proto: http\r\n"),
        "{answer}"
    );
}

#[test]
fn a_compressed_answer_has_a_weak_tag_and_any_origin_stays_a_star() {
    let bench = Bench::start(Scheme::Http, |mut stream| {
        read_head(&mut stream);
        let head = "HTTP/1.1 200 OK\r\nConnection: close\r\nETag: \"1\"\r\nContent-Length: 2000\r\n\r\n";
        stream.write_all(format!("{head}{}", "a".repeat(2000)).as_bytes()).unwrap();
    });
    bench.set_labels(
        "~routers.a.rule=Path(`/`)
        ~routers.a.middlewares=zip,cors
        ~middlewares.zip.compress=true
        ~middlewares.cors.headers.accesscontrolalloworiginlist=*",
    );
    for (encoding, tag) in [("gzip", "W/\"1\""), ("br", "\"1\"")] {
        let answer = bench.get("/", &format!("Accept-Encoding: {encoding}\r\nOrigin: https://b.test\r\n"));
        assert!(answer.contains(&format!("Etag: {tag}\r\n")), "{answer:.300}");
        assert!(answer.contains("Access-Control-Allow-Origin: *\r\n"), "{answer:.300}");
    }
}

#[test]
fn a_rate_limit_counts_each_client_behind_a_load_balancer() {
    let bench = Bench::start(Scheme::Http, echo);
    bench.set_table(
        Options { trusted_proxies: vec!["127.0.0.1/32".parse().unwrap()], ..Options::default() },
        "~routers.a.rule=Path(`/`)
        ~routers.a.middlewares=m
        ~middlewares.m.ratelimit.average=1
        ~middlewares.m.ratelimit.period=1h",
    );
    let statuses = ["192.0.2.1", "192.0.2.1", "192.0.2.2"]
        .map(|client| bench.get("/", &format!("X-Forwarded-For: {client}\r\n"))[9..12].to_owned());
    assert_eq!(statuses, ["200", "429", "200"]);
}

/// Starts a proxy whose task never completes its response for `/endless`.
fn start_with_endless_responses() -> Bench {
    Bench::start(Scheme::Http, |mut stream| {
        let has_body = read_head(&mut stream).contains("/endless");
        let length = u8::from(has_body);
        let head = format!("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes()).unwrap();
        read_head(&mut stream);
    })
}

#[test]
fn requests_in_flight_of_one_ipv6_network_count_together() {
    let bench = start_with_endless_responses();
    bench.set_table(
        Options { proxy_protocol: vec!["127.0.0.1/32".parse().unwrap()], ..Options::default() },
        "~routers.a.rule=PathPrefix(`/`)
        ~routers.a.middlewares=m
        ~middlewares.m.inflightreq.amount=1
        ~middlewares.m.inflightreq.sourcecriterion.ipstrategy.depth=0",
    );
    let opened = ["1::1", "1::2", "2::1"].map(|client| {
        let mut stream = Bench::connect(bench.http_port);
        let header = format!("PROXY TCP6 2001:db8:0:{client} 2001:db8::1 1 80\r\n");
        stream.write_all(format!("{header}GET /endless HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).unwrap();
        (read_head(&mut stream)[9..12].to_owned(), stream)
    });
    assert_eq!(opened.map(|(status, _)| status), ["200", "429", "200"]);
}

#[test]
fn requests_in_flight_are_counted_by_their_criterion() {
    let bench = start_with_endless_responses();
    bench.set_labels(
        "~routers.a.rule=PathPrefix(`/`)
        ~routers.a.middlewares=m
        ~middlewares.m.inflightreq.amount=1
        ~middlewares.m.inflightreq.sourcecriterion.requestheadername=X-User",
    );
    let mut first = Bench::connect(bench.http_port);
    first.write_all(b"GET /endless HTTP/1.1\r\nHost: a.test\r\nX-User: ann\r\n\r\n").unwrap();
    assert!(read_head(&mut first).starts_with("HTTP/1.1 200"));
    let statuses =
        ["ann", "bob"].map(|user| bench.get("/", &format!("X-User: {user}\r\n"))[9..12].to_owned());
    assert_eq!(statuses, ["429", "200"]);
}

#[test]
fn a_busy_proxy_limits_each_ipv6_network_that_a_load_balancer_names() {
    // These files are enough for 128 connections.
    let bench = Bench::start_with(Some(512), Scheme::Http, echo);
    let balancer = vec!["127.0.0.1/32".parse().unwrap()];
    bench.set_options(Options { proxy_protocol: balancer, ..Options::default() });
    let open = |network: u16, host: u16| -> Option<TcpStream> {
        let mut stream = Bench::connect(bench.http_port);
        let header = format!("PROXY TCP6 2001:db8:0:{network}::{host} 2001:db8::1 1 80\r\n");
        stream.write_all(format!("{header}GET / HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).unwrap();
        stream.read_exact(&mut [0]).ok().map(|()| stream)
    };
    // The first client takes the half that is open to everybody.
    let clients = [1, 2].map(|network| Vec::from_iter((1..100).map_while(|host| open(network, host))));
    assert_eq!(clients.each_ref().map(Vec::len), [64, 8]);
}

#[test]
fn the_number_of_connections_follows_memory_and_open_files() {
    assert_eq!(wharf_proxy::compute_capacity(1 << 20, 1 << 30), 16_384);
    assert!((9_900..=10_000).contains(&wharf_proxy::compute_capacity(30_000, 1 << 30)));
}
