//! The lines and files of the access log.

use std::{
    fs::{self, File},
    net::Ipv4Addr,
    time::{Duration, SystemTime},
};

use serde_json::json;
use wharf_routes::{
    control::{Request, Server, TaskLabel},
    table::{AccessLog, Options, Scheme},
};

use crate::bench::{Bench, echo, wait_until};

#[test]
fn a_line_has_the_names_of_traefik_and_no_query() {
    let bench = Bench::start(Scheme::Http, echo);
    bench.get("/a?token=secret", "");
    let entry = bench.read_log(1).remove(0);
    let expected = json!({
        "ClientHost": "127.0.0.1", "entryPointName": "web", "RouterName": "all", "DownstreamStatus": 200,
        "RequestMethod": "GET", "RequestHost": "a.test", "RequestPath": "/a", "RequestProtocol": "HTTP/1.1",
    });
    expected.as_object().unwrap().iter().for_each(|(name, value)| assert_eq!(&entry[name], value, "{entry}"));
    assert!(!entry.to_string().contains("secret"), "{entry}");
}

#[test]
fn each_line_has_the_start_of_its_request_in_milliseconds() {
    let bench = Bench::start(Scheme::Http, echo);
    let format = |time: SystemTime| format!("{:.3}", wharf_units::to_utc(time));
    // The lines are from several seconds, and from both buffers of a thread.
    for number in 0..5 {
        let before = format(SystemTime::now() - Duration::from_millis(1));
        bench.get("/", "");
        let entry = bench.read_log(number + 1).remove(number);
        let (start, after) = (entry["StartUTC"].as_str().unwrap(), format(SystemTime::now()));
        assert!(
            start.len() == after.len() && (&*before..=&*after).contains(&start),
            "{before} {start} {after}"
        );
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn a_task_is_named_only_in_its_own_stack_and_health_checks_are_not_logged() {
    let bench = Bench::start(Scheme::Http, echo);
    let set_task = |stack: &str| {
        let label = TaskLabel { id: "7".to_owned(), name: "x/web.2".to_owned(), stack: stack.to_owned() };
        let address = Ipv4Addr::LOCALHOST;
        let server = Server {
            address,
            source: None,
            exposed_port: None,
            version: 0,
            canary: None,
            label: Some(label),
            proximity: None,
        };
        bench.call(&Request::SetServers([(1, vec![server])].into()), &[]);
    };
    set_task("another");
    assert!(bench.get("/.well-known/wharf/health", "").starts_with("HTTP/1.1 200"));
    bench.get("/foreign", "");
    let foreign = bench.read_log(1).remove(0);
    assert!(foreign["RequestPath"] == "/foreign" && foreign["Task"].is_null(), "{foreign}");
    set_task(foreign["Stack"].as_str().unwrap());
    bench.get("/own", "");
    let own = bench.read_log(2).remove(1);
    assert!(own["Task"] == "x/web.2" && own["TaskID"] == "7", "{own}");
    let routes = bench.call(&Request::GetCounters, &[]).counters.routes;
    let replicas = routes.iter().flat_map(|route| &route.replicas);
    assert_eq!(Vec::from_iter(replicas.map(|(name, sums)| (name.as_str(), sums.requests))), [("x/web.2", 1)]);
}

#[test]
fn nothing_is_logged_while_the_log_is_off() {
    let bench = Bench::start(Scheme::Http, echo);
    bench.set_options(Options { access_log: AccessLog::Off, ..Options::default() });
    assert!(bench.get("/", "").starts_with("HTTP/1.1 200"));
    assert!(bench.get("/..%2Fa", "").starts_with("HTTP/1.1 400"));
    assert!(bench.exchange(b"unreadable\r\n\r\n").starts_with("HTTP/1.1 400"));
    // An unreadable request is logged after its answer.
    wait_until("the connections have ended", || {
        bench.call(&Request::GetCounters, &[]).counters.connections.iter().all(|(_, open)| *open == 0)
    });
    bench.set_options(Options::default());
    bench.get("/last", "");
    let log = bench.read_log(1);
    assert!(log.len() == 1 && log[0]["RequestPath"] == "/last", "{log:?}");
}

#[test]
fn the_log_has_two_files_of_16_mib() {
    let bench = Bench::start(Scheme::Http, echo);
    let [newest, older] = ["access.log", "access.log.1"].map(|name| bench.directory.path().join(name));
    for path in ["/first", "/second"] {
        bench.get(path, "");
        bench.read_log(1);
        File::options().write(true).open(&newest).unwrap().set_len((16 << 20) - 1).unwrap();
        bench.get("/full", "");
        wait_until("the full file is renamed", || {
            fs::read_to_string(&older).is_ok_and(|text| text.contains(path))
        });
    }
    bench.get("/third", "");
    assert_eq!(bench.read_log(1)[0]["RequestPath"], "/third");
    let names = fs::read_dir(bench.directory.path()).unwrap().map(|entry| entry.unwrap().file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().starts_with("access.log")).count(), 2);
}
