//! Requests for a service that sleeps.

use std::{
    fs::{Permissions, set_permissions},
    io::Write,
    net::{Ipv4Addr, TcpStream},
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
    time::Duration,
};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use wharf_routes::{
    control::{Demand, Request, WAKE_SOCKET},
    rule::Rule,
    table::{Backend, Pool, Port, Route, RouteTarget, Scheme, Table},
};

use crate::bench::{Bench, echo, read_head, wait_until};

/// Gives the proxy a route to a service that has never had a task there.
fn set_route(bench: &Bench, sleepers: Vec<u64>) {
    bench.set_tasks(&[]);
    bench.call(&Request::SetTable(Table::default()), &[]);
    bench.call(&Request::SetTable(create_table(bench, sleepers)), &[]);
}

fn create_table(bench: &Bench, sleepers: Vec<u64>) -> Table {
    let monitor = Some(Rule::Path("/health".to_owned()));
    let pool = Pool {
        services: vec![1],
        port: Port::Fixed(bench.task_port),
        scheme: Scheme::Http,
        ..Pool::default()
    };
    let route = Route {
        stack: "shop".to_owned(),
        name: "web".to_owned(),
        rule: Rule::All(Vec::new()),
        serves_http: true,
        serves_https: false,
        steps: Vec::new(),
        target: RouteTarget::Tasks(Box::new(Backend { pool, monitor, ..Backend::default() })),
    };
    Table { routes: vec![route], sleepers, ..Table::default() }
}

fn send(bench: &Bench, path: &str) -> TcpStream {
    let mut stream = Bench::connect(bench.http_port);
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n").as_bytes()).unwrap();
    stream
}

fn read_demand(bench: &Bench) -> Demand {
    let demand = bench.call(&Request::GetCounters, &[]).counters.demand.unwrap();
    demand.get(&1).copied().unwrap_or_default()
}

#[test]
fn a_request_tells_the_agent_waits_and_counts_until_its_end() {
    let bench = Bench::start(Scheme::Http, echo);
    let path = bench.directory.path().join(WAKE_SOCKET);
    let agent = UnixDatagram::bind(&path).unwrap();
    set_permissions(&path, Permissions::from_mode(0o666)).unwrap();
    agent.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    set_route(&bench, Vec::new());
    assert!(bench.get("/", "").starts_with("HTTP/1.1 503"));
    bench.read_log(1);

    set_route(&bench, vec![1]);
    let mut first = send(&bench, "/");
    agent.recv(&mut [0]).unwrap();
    assert_eq!(read_demand(&bench).open, 1);
    let long = send(&bench, "/silent");
    wait_until("both wait", || read_demand(&bench).open == 2);
    bench.set_tasks(&[Ipv4Addr::LOCALHOST]);
    assert!(read_head(&mut first).starts_with("HTTP/1.1 200"));
    wait_until("only the long request is open", || read_demand(&bench).open == 1);
    drop(long);
    wait_until("no request is open", || read_demand(&bench).open == 0);
}

#[test]
fn at_most_a_thousand_requests_wait() {
    let (_, most_files) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most_files, most_files).unwrap();
    let bench = Bench::start(Scheme::Http, echo);
    set_route(&bench, vec![1]);
    let waiting: Vec<TcpStream> = (0..1001).map(|_| send(&bench, "/")).collect();
    let problems = bench.read_problems(1);
    assert!(problems[0]["Problem"].as_str().unwrap().contains("too many requests wait"), "{problems:?}");
    wait_until("the others still wait", || read_demand(&bench) == Demand { requests: 1001, open: 1000 });
    drop(waiting);
    wait_until("their places are free", || read_demand(&bench).open == 0);
    let mut next = send(&bench, "/");
    wait_until("the next one waits", || read_demand(&bench).open == 1);
    bench.set_tasks(&[Ipv4Addr::LOCALHOST]);
    assert!(read_head(&mut next).starts_with("HTTP/1.1 200"));
}

#[test]
fn a_monitor_wakes_nothing_and_a_stopped_service_keeps_no_request_waiting() {
    let bench = Bench::start(Scheme::Http, echo);
    let set_table = |asleep: &[u64], stopped: &[u64]| {
        let [asleep, stopped] = [asleep, stopped].map(|ids| ids.iter().copied().collect());
        bench.call(&Request::SetTable(Table { asleep, stopped, ..create_table(&bench, vec![1]) }), &[]);
    };
    set_route(&bench, vec![1]);
    set_table(&[1], &[]);
    let answer = bench.get("/health", "");
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("asleep"), "{answer}");

    // A service that should run does not get an answer of the proxy.
    set_table(&[], &[]);
    let mut waiting = send(&bench, "/health");
    bench.set_tasks(&[Ipv4Addr::LOCALHOST]);
    assert!(read_head(&mut waiting).starts_with("HTTP/1.1 200"));
    assert!(!bench.get("/health", "").contains("asleep"));
    assert_eq!(read_demand(&bench), Demand::default());

    bench.set_tasks(&[]);
    let mut waiting = send(&bench, "/");
    wait_until("it waits", || read_demand(&bench).open == 1);
    set_table(&[], &[1]);
    assert!(read_head(&mut waiting).starts_with("HTTP/1.1 503"));
    wait_until("the log has the cause", || {
        bench.read_problems(1).iter().any(|entry| entry["Problem"].as_str().unwrap().contains("is stopped"))
    });
}
