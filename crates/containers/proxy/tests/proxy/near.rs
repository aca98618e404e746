//! Requests go to the nearest tasks that answer.

use std::{
    io::Write,
    net::{Ipv4Addr, TcpListener},
    time::Duration,
};

use wharf_routes::{
    control::{
        ANSWER_TIMES, CanaryShare,
        Proximity::{self, Anywhere, Node, Site},
        Request, Server,
    },
    table::Scheme,
};

use crate::bench::{Bench, echo, read_head};

/// Starts a task at `127.0.0.LAST`, which answers with `LAST` after a delay.
fn start_task(bench: &Bench, last: u8, delay: Duration) {
    let listener = TcpListener::bind((Ipv4Addr::new(127, 0, 0, last), bench.task_port)).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            read_head(&mut stream);
            std::thread::sleep(delay);
            write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 1\r\n\r\n{last}")
                .unwrap();
        }
    });
}

fn describe_task(last: u8, proximity: Proximity) -> Server {
    Server {
        address: Ipv4Addr::new(127, 0, 0, last),
        source: None,
        exposed_port: None,
        version: 0,
        canary: None,
        label: None,
        proximity: Some(proximity),
    }
}

#[test]
fn requests_go_further_out_only_if_the_nearer_tasks_fail() {
    let bench = Bench::start(Scheme::Http, echo);
    (2..=5).for_each(|last| start_task(&bench, last, Duration::ZERO));
    start_task(&bench, 6, Duration::from_millis(ANSWER_TIMES[0] + 2));
    let ask = |servers: Vec<Server>| -> String {
        bench.call(&Request::SetServers([(1, servers)].into()), &[]);
        let mut tasks: Vec<char> = (0..12).map(|_| bench.get("/", "").pop().unwrap()).collect();
        tasks.sort_unstable();
        tasks.dedup();
        tasks.into_iter().collect()
    };
    let ask_tasks = |tasks: &[(u8, Proximity)]| {
        ask(tasks.iter().map(|(last, proximity)| describe_task(*last, *proximity)).collect())
    };
    assert_eq!(ask_tasks(&[(5, Anywhere), (3, Site), (2, Node)]), "2");
    assert_eq!(ask_tasks(&[(5, Anywhere), (3, Site), (4, Site)]), "34");
    assert_eq!(ask_tasks(&[(5, Site), (3, Anywhere), (4, Anywhere)]), "5", "the sites have changed");
    // Nothing listens at 8 and 9.
    assert_eq!(ask_tasks(&[(5, Anywhere), (3, Site), (8, Node)]), "3");
    assert_eq!(ask_tasks(&[(5, Anywhere), (9, Site), (8, Node)]), "5");
    let ordinary = Server { proximity: None, ..describe_task(5, Anywhere) };
    assert_eq!(ask(vec![describe_task(2, Node), ordinary]), "25");

    // A canary in another site gets its share, and its distance does not count against it.
    let canary = Some(CanaryShare { update: 1, percent: 50 });
    assert_eq!(ask(vec![describe_task(2, Node), Server { canary, ..describe_task(6, Anywhere) }]), "26");
    let counted = bench.call(&Request::GetCounters, &[]).counters.canaries[0].new;
    assert!(counted.requests > 0 && counted.slower[0] == 0, "{counted:?}");
}
