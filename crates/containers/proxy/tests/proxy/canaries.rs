//! Canaries get their share of the requests, and the answers of both versions are counted.

use std::{
    io::Write,
    net::{Ipv4Addr, TcpListener, TcpStream},
    time::Duration,
};

use wharf_routes::{
    control::{ANSWER_TIMES, CanaryShare, Request, Server},
    rule::Rule,
    table::{Backend, Pool, Route, RouteTarget, Scheme, StickyCookie, Table},
};

use crate::bench::{Bench, echo, read_head};

/// Answers late, and with an error.
fn fail(mut stream: TcpStream) {
    read_head(&mut stream);
    std::thread::sleep(Duration::from_millis(ANSWER_TIMES[0] + 2));
    stream.write_all(b"HTTP/1.1 500 Oops\r\nConnection: close\r\nContent-Length: 0\r\n\r\n").unwrap();
}

#[test]
fn a_canary_gets_its_share_of_requests_or_of_new_sessions() {
    let bench = Bench::start(Scheme::Http, echo);
    let broken = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let broken_port = broken.local_addr().unwrap().port();
    std::thread::spawn(move || broken.incoming().flatten().for_each(fail));
    let set_canary = |update: u64, address: Ipv4Addr| {
        let old = Server {
            address: Ipv4Addr::LOCALHOST,
            source: None,
            exposed_port: Some(bench.task_port),
            version: 0,
            canary: None,
            label: None,
            proximity: None,
        };
        let canary = Some(CanaryShare { update, percent: 20 });
        let new = Server {
            address,
            source: None,
            exposed_port: Some(broken_port),
            version: 0,
            canary,
            label: None,
            proximity: None,
        };
        bench.call(&Request::SetServers([(1, vec![old, new])].into()), &[]);
    };
    set_canary(7, Ipv4Addr::LOCALHOST);
    let sticky = Some(StickyCookie { name: "task".to_owned(), attributes: String::new() });
    let backend =
        Backend { pool: Pool { services: vec![1], ..Pool::default() }, sticky, ..Backend::default() };
    let route = Route {
        stack: "shop".to_owned(),
        name: "web".to_owned(),
        rule: Rule::Host("a.test".to_owned()),
        serves_http: true,
        serves_https: true,
        steps: Vec::new(),
        target: RouteTarget::Tasks(Box::new(backend)),
    };
    bench.call(&Request::SetTable(Table { routes: vec![route], ..Table::default() }), &[]);
    let is_error = |answer: &String| answer.starts_with("HTTP/1.1 500");

    let answers: Vec<String> = (0..100).map(|_| bench.get("/", "")).collect();
    let count_errors = |requests: usize| answers[..requests].iter().filter(|answer| is_error(answer)).count();
    assert!((1..=100).all(|requests| count_errors(requests) * 5 <= requests));
    let errors = count_errors(100) as u64;
    assert!(errors >= 19, "{errors}");
    let counted = bench.call(&Request::GetCounters, &[]).counters.canaries[0];
    assert_eq!((counted.service, counted.update), (1, 7));
    assert_eq!((counted.new.requests, counted.new.errors, counted.new.slower[0]), (errors, errors, errors));
    assert_eq!((counted.old.requests, counted.old.errors), (100 - errors, 0));

    let find_cookie = |of_canary: bool| {
        let answer = answers.iter().find(|answer| is_error(answer) == of_canary).unwrap();
        format!("Cookie: {}\r\n", answer[answer.find("task=").unwrap()..].lines().next().unwrap())
    };
    for of_canary in [false, true] {
        assert!((0..20).all(|_| is_error(&bench.get("/", &find_cookie(of_canary))) == of_canary));
    }

    // Nothing listens there, so the old version answers. The next update counts anew.
    set_canary(8, Ipv4Addr::new(127, 0, 0, 2));
    assert!(bench.get("/", &find_cookie(true)).starts_with("HTTP/1.1 200"));
    assert!((0..20).all(|_| bench.get("/", "").starts_with("HTTP/1.1 200")));
    let counted = bench.call(&Request::GetCounters, &[]).counters.canaries;
    let counted = counted.iter().find(|counted| counted.update == 8).unwrap();
    assert_eq!(counted.old.requests, 21);
}
