//! Program in each container of the comparison with Docker Compose. It tells the test what happens to it, and
//! answers its requests, through a mounted socket. The tests compile this file statically.
//!
//! | command | effect |
//! |---|---|
//! | `serve` | answers each TCP and UDP client with its service's name, until it gets a signal |
//! | `once` | ends with code 0 |
//! | `check [NAME]` | is a health check, which first connects to `NAME` |
//! | `post_start`, `pre_start`, `pre_stop` | is a hook |
//! | `privileges` | prints those of the process |
//!
//! | variable | meaning |
//! |---|---|
//! | `PROBE` | project and service |
//! | `LISTEN`, `PORT` | where it serves. `hostname` stands for the host name |
//! | `REACH…` | names to which it connects for a report |
//! | `FIXED` | address that other services should see |
//! | `READ…` | file for the report. With `PATH#TEXT`, it is enough that the file contains the text |
//! | `CONTAINER` | name to look up at Docker's socket |
//! | `LATE` | it is unhealthy until the test has compared its reports |
//! | `STUBBORN` | it ignores signals |

use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{self as unix, UnixListener, UnixStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering::SeqCst};
use std::{env, fs, process, thread, time::Duration};

/// Directories in which it leaves a file after each event.
const DIRECTORIES: [&str; 6] = ["/own", "/data", "/volume", "/scratch", "/project", "/inbox"];
/// Files of cgroup v1 and v2.
const LIMITS: &str = "memory/memory.limit_in_bytes memory/memory.memsw.limit_in_bytes memory/memory.swappiness \
    memory/memory.soft_limit_in_bytes memory/memory.oom_control cpu/cpu.shares cpu/cpu.cfs_quota_us \
    cpu/cpu.cfs_period_us pids/pids.max memory.max memory.swap.max memory.low cpu.weight cpu.max pids.max";
const SETTINGS: &str = "self/oom_score_adj sys/kernel/domainname sys/net/ipv4/ip_unprivileged_port_start \
    sys/net/ipv4/ping_group_range";
const MOUNTS: &str = "/ /etc/hosts /sys /proc/sys /proc/keys /dev/shm /data /volume /scratch /project /inbox \
    /etc/shared.conf /etc/tuned.conf /etc/tuned.d";

static SIGNAL: AtomicI32 = AtomicI32::new(0);
static CHECKS: AtomicI32 = AtomicI32::new(0);
static IS_COMPARED: AtomicBool = AtomicBool::new(false);
static HOOKS: Mutex<Vec<String>> = Mutex::new(Vec::new());

unsafe extern "C" {
    fn signal(number: i32, handler: extern "C" fn(i32)) -> usize;
}

extern "C" fn remember_signal(number: i32) {
    SIGNAL.store(number, SeqCst);
}

fn main() -> io::Result<()> {
    let args = Vec::from_iter(env::args().skip(1));
    let describe_hook = || {
        let (user, capabilities) = (read_status("Uid"), read_status("CapEff"));
        format!("{} as {user} with {capabilities} in {} {}", args[0], read_link("cwd"), variable("HOOK"))
    };
    match args[0].as_str() {
        "serve" => serve()?,
        "once" => {
            note("start")?;
            pause(300);
            note("exit")?;
        }
        "check" => {
            let is_reached = args.get(1).is_none_or(|name| connect(&resolve(name)).is_some());
            process::exit(i32::from(!is_reached || tell_server("check")? != "healthy"));
        }
        "post_start" => drop(tell_server(&describe_hook())?),
        "privileges" => println!("{}", ["Uid", "Gid", "CapPrm"].map(read_status).join(", ")),
        _ => note(&describe_hook())?,
    }
    Ok(())
}

fn serve() -> io::Result<()> {
    for number in [1, 2, 3, 10, 12, 15] {
        // SAFETY: the handler only stores to an atomic.
        unsafe { signal(number, remember_signal) };
    }
    note("start")?;
    let local = UnixListener::bind_addr(&unix::SocketAddr::from_abstract_name(variable("PROBE"))?)?;
    thread::spawn(move || local.incoming().flatten().for_each(|stream| drop(answer_local(&stream))));
    let (tcp, udp) = loop {
        // A name can need a moment until it resolves. If it never does, the test misses the probe.
        match listen() {
            Ok(sockets) => break sockets,
            Err(_) => pause(200),
        }
    };
    thread::spawn(move || {
        while let Ok((mut stream, client)) = tcp.accept() {
            let _ = write!(stream, "{} {}", name_service(), client.ip());
        }
    });
    thread::spawn(move || {
        while let Ok((_, client)) = udp.recv_from(&mut [0; 16]) {
            let _ = udp.send_to(name_service().as_bytes(), client);
        }
    });
    thread::spawn(|| {
        // The test is to see a container that has outlived its first failed check.
        while env::var("LATE").is_ok() && CHECKS.load(SeqCst) < 2 {
            pause(50);
        }
        loop {
            let _ = answer_test();
            pause(200);
        }
    });
    while SIGNAL.load(SeqCst) == 0 {
        pause(50);
    }
    if env::var("STUBBORN").is_ok() {
        pause(9_000);
        return note("outlives its grace period");
    }
    note(&format!("signal {}", SIGNAL.load(SeqCst)))?;
    // Whoever does not wait for this container stops the next one meanwhile.
    pause(300);
    note("exit")
}

fn listen() -> io::Result<(TcpListener, UdpSocket)> {
    let name = env::var("LISTEN").unwrap_or("0.0.0.0".to_owned()).replace("hostname", &read_hostname());
    let port = variable("PORT").parse().unwrap_or(8000);
    let address = (resolve(&name).first().ok_or(io::ErrorKind::NotFound)?.ip(), port);
    Ok((TcpListener::bind(address)?, UdpSocket::bind(address)?))
}

/// Tells the test about an event. The test has recorded it when this returns, so notes are in causal order.
fn note(text: &str) -> io::Result<()> {
    let mut stream = UnixStream::connect("/hub.sock")?;
    stream.write_all(format!("{} {text}\n", variable("PROBE")).as_bytes())?;
    io::read_to_string(stream).map(drop)
}

/// Sends a line from a check or a hook to the container's server, and returns the answer.
fn tell_server(text: &str) -> io::Result<String> {
    let address = unix::SocketAddr::from_abstract_name(variable("PROBE"))?;
    loop {
        if let Ok(mut stream) = UnixStream::connect_addr(&address) {
            writeln!(stream, "{text}")?;
            return io::read_to_string(stream);
        }
        pause(50);
    }
}

fn answer_local(mut stream: &UnixStream) -> io::Result<()> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    if line != "check\n" {
        HOOKS.lock().unwrap().push(line);
        return Ok(());
    }
    // The first checks fail, so that a service that does not wait for this one starts too early.
    let count = CHECKS.fetch_add(1, SeqCst) + 1;
    if count == 3 {
        note("healthy")?;
    }
    let is_healthy = count >= 3 && (env::var("LATE").is_err() || IS_COMPARED.load(SeqCst));
    stream.write_all(if is_healthy { b"healthy" } else { b"" })
}

/// Answers the requests of the test. An answer ends with an empty line.
fn answer_test() -> io::Result<()> {
    let mut stream = UnixStream::connect("/hub.sock")?;
    stream.write_all(format!("{} serve\n", variable("PROBE")).as_bytes())?;
    let mut lasting_facts = None;
    for request in BufReader::new(stream.try_clone()?).lines() {
        let mut answer = String::new();
        match request?.as_str() {
            "crash" => process::exit(1),
            "report" => {
                let lasting = lasting_facts.get_or_insert_with(list_process_facts).clone();
                for (fact, value) in [lasting, list_file_facts(), list_network_facts()].concat() {
                    answer += &format!("{fact}\t{}\n", squeeze(&value));
                }
            }
            event => {
                for directory in DIRECTORIES {
                    // The next report shows whether this has worked.
                    let _ = fs::write(format!("{directory}/{}", name_service()), event);
                }
                IS_COMPARED.store(true, SeqCst);
            }
        }
        stream.write_all((answer + "\n").as_bytes())?;
    }
    Ok(())
}

fn list_process_facts() -> Vec<(String, String)> {
    let hostname = read_hostname();
    let is_id = hostname.len() == 12 && hostname.bytes().all(|byte| byte.is_ascii_hexdigit());
    let pid = match (process::id(), std::os::unix::process::parent_id()) {
        (1, _) => "first",
        (_, 1) if read("/proc/1/cmdline").contains("probe") => "child of an init",
        _ => "other",
    };
    let input = format!("terminal {}, open {}", io::stdin().is_terminal(), read_link("fd/0") != "/dev/null");
    let has_own_cgroups = read("/proc/self/cgroup").lines().all(|line| line.ends_with(":/"));
    let mut facts = Vec::from(
        [
            ("hostname", if is_id { "an id" } else { &hostname }),
            ("pid", pid),
            ("input", &input),
            ("arguments", &format!("{:?}", Vec::from_iter(env::args()))),
            ("directory", &read_link("cwd")),
            ("cgroup namespace", &has_own_cgroups.to_string()),
        ]
        .map(|(name, value)| (format!("process {name}"), value.to_owned())),
    );
    for name in "Uid Gid Groups Umask CapInh CapPrm CapEff CapBnd CapAmb NoNewPrivs Seccomp".split(' ') {
        facts.push((format!("privileges {name}"), read_status(name)));
    }
    for program in ["/setid", "/capable"] {
        let output = process::Command::new(program).arg("privileges").output();
        let text = output.map_or_else(|error| error.to_string().into_bytes(), |output| output.stdout);
        facts.push((format!("privileges {program}"), String::from_utf8_lossy(&text).into_owned()));
    }
    for (name, value) in env::vars() {
        let value = if value == hostname { "the host name".to_owned() } else { format!("{value:?}") };
        facts.push((format!("variable {name}"), value));
    }
    facts.push(("limit processors".to_owned(), read_status("Cpus_allowed_list")));
    for (directory, names) in [("/sys/fs/cgroup", LIMITS), ("/proc", SETTINGS)] {
        for name in names.split(' ') {
            let text = read(&format!("{directory}/{name}"));
            facts.extend(text.lines().next().map(|line| (format!("limit {name}"), line.to_owned())));
        }
    }
    let table = read("/proc/self/mounts");
    for path in MOUNTS.split(' ') {
        let Some(line) = table.lines().rfind(|line| line.split(' ').nth(1) == Some(path)) else { continue };
        // The other mounts have the options of the machine's file systems.
        let is_tmpfs = ["/dev/shm", "/scratch"].contains(&path);
        let options = line.split([' ', ',']).filter(|option| {
            ["ro", "rw"].contains(option) || is_tmpfs && (*option == "noexec" || option.starts_with("size="))
        });
        facts.push((format!("mount {path}"), Vec::from_iter(options).join(" ")));
    }
    facts
}

fn list_file_facts() -> Vec<(String, String)> {
    let describe_owner = |path: &str| {
        let file = fs::metadata(path).ok()?;
        Some(format!("{}:{} {:o}", file.uid(), file.gid(), file.mode() & 0o7777))
    };
    let mut facts = Vec::new();
    for directory in DIRECTORIES {
        let Ok(entries) = fs::read_dir(directory) else { continue };
        let mut files = Vec::from_iter(entries.flatten().map(|entry| {
            let path = entry.path().display().to_string();
            let owner = describe_owner(&path).unwrap_or_default();
            format!("{} ({owner}) {:?}", entry.file_name().display(), read(&path))
        }));
        files.sort();
        facts.push((format!("files {directory}"), files.join(", ")));
        facts.extend(describe_owner(directory).map(|owner| (format!("owner {directory}"), owner)));
    }
    for request in list_variables("READ") {
        let (path, wanted) = request.split_once('#').unwrap_or((&request, ""));
        let text = fs::read_to_string(path).map_or_else(|error| error.to_string(), |text| squeeze(&text));
        let is_found = !wanted.is_empty() && text.contains(wanted);
        facts.push((format!("content {request}"), if is_found { "found".to_owned() } else { text }));
        if path.starts_with("/run/") {
            facts.extend(describe_owner(path).map(|owner| (format!("owner {path}"), owner)));
        }
    }
    facts.push(("health checks".to_owned(), if CHECKS.load(SeqCst) > 0 { "run" } else { "none" }.to_owned()));
    facts.extend(HOOKS.lock().unwrap().iter().cloned().reduce(|a, b| a + &b).map(|all| ("hook".into(), all)));
    facts
}

fn list_network_facts() -> Vec<(String, String)> {
    let mut facts = Vec::new();
    for name in list_variables("REACH").join(" ").split_whitespace() {
        let addresses = resolve(name);
        facts.push((format!("addresses {name}"), addresses.len().to_string()));
        let answer = connect(&addresses).unwrap_or("nobody ".to_owned());
        let (service, source) = answer.split_once(' ').unwrap_or_default();
        facts.push((format!("reach {name}"), service.to_owned()));
        if env::var("FIXED").is_ok() && ![name_service().as_str(), "nobody"].contains(&service) {
            facts.push((format!("source at {name}"), (source == variable("FIXED")).to_string()));
        }
    }
    if let Ok(name) = env::var("CONTAINER") {
        let project = variable("PROBE").replace(&format!(" {}", name_service()), "");
        let labels =
            format!("%22com.docker.compose.project={project}%22,%22com.docker.compose.service=web%22");
        for (fact, path) in [
            ("socket by name", format!("{name}/json")),
            ("socket by host name", format!("{}/json", read_hostname())),
            ("socket by labels", format!("json?filters=%7B%22label%22:%5B{labels}%5D%7D")),
        ] {
            facts.push((fact.to_owned(), ask_docker(&path).unwrap_or_else(|error| error.to_string())));
        }
    }
    facts
}

/// Returns the name and some labels of the containers that Docker's API has at this path.
fn ask_docker(path: &str) -> io::Result<String> {
    let mut stream = UnixStream::connect("/var/run/docker.sock")?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    stream.write_all(format!("GET /containers/{path} HTTP/1.0\r\nHost: docker\r\n\r\n").as_bytes())?;
    let answer = io::read_to_string(stream)?;
    let starts = ["Name\":\"/", "compose.project\":\"", "compose.service\":\"", "direct\":\"", "filed\":\""];
    let values =
        starts.iter().flat_map(|start| answer.split(start).skip(1)).filter_map(|rest| rest.split('"').next());
    Ok(Vec::from_iter(values).join(" "))
}

fn resolve(name: &str) -> Vec<SocketAddr> {
    let mut all =
        Vec::from_iter((name, 8000).to_socket_addrs().into_iter().flatten().filter(SocketAddr::is_ipv4));
    all.dedup();
    all
}

/// Returns the answer of the first address.
fn connect(addresses: &[SocketAddr]) -> Option<String> {
    let timeout = Duration::from_secs(1);
    let mut stream = TcpStream::connect_timeout(addresses.first()?, timeout).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok().map(|_| answer)
}

fn variable(name: &str) -> String {
    env::var(name).unwrap_or_default()
}

fn list_variables(prefix: &str) -> Vec<String> {
    env::vars().filter(|(name, _)| name.starts_with(prefix)).map(|(_, value)| value).collect()
}

fn name_service() -> String {
    variable("PROBE").rsplit(' ').next().unwrap_or_default().to_owned()
}

fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn read_hostname() -> String {
    read("/proc/sys/kernel/hostname").trim().to_owned()
}

fn read_link(name: &str) -> String {
    fs::read_link(format!("/proc/self/{name}")).unwrap_or_default().display().to_string()
}

fn read_status(name: &str) -> String {
    let status = read("/proc/self/status");
    squeeze(status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default())
}

fn squeeze(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn pause(milliseconds: u64) {
    thread::sleep(Duration::from_millis(milliseconds));
}
