//! A proxy with one task, both at the loopback address.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    os::{fd::OwnedFd, unix::net::UnixStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use serde_json::Value;
use tempfile::TempDir;
use wharf_files::descriptors::{receive_whole, send_whole};
use wharf_routes::{
    control::{Entrance, Reply, Request, Server},
    labels::{Labels, Middleware, read_labels},
    step::Step,
    table::{Backend, Options, Pool, Port, Route, RouteTarget, Scheme, Table},
};

/// Longest wait of a test. It is above the limits of the proxy that tests wait for.
const TIMEOUT: Duration = Duration::from_secs(100);

/// Running proxy. It is ended when this is dropped.
pub struct Bench {
    pub process: Child,
    pub directory: TempDir,
    pub http_port: u16,
    pub https_port: u16,
    pub task_port: u16,
    pool: Pool,
}

pub fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

impl Bench {
    /// Starts a proxy with one route for all requests. `task` serves each connection to its task.
    pub fn start(scheme: Scheme, task: fn(TcpStream)) -> Self {
        Bench::start_with(None, scheme, task)
    }

    /// Starts such a proxy with a limit for its open files.
    pub fn start_with(max_files: Option<u32>, scheme: Scheme, task: fn(TcpStream)) -> Self {
        let directory = TempDir::new().unwrap();
        let program = std::env::var_os("WHARF_BIN_DIR")
            .map_or(PathBuf::from(env!("CARGO_BIN_EXE_wharf-proxy")), |path| {
                Path::new(&path).join("wharf-proxy")
            });
        let mut command = Command::new(max_files.map_or(program.as_path(), |_| Path::new("prlimit")));
        if let Some(files) = max_files {
            command.arg(format!("--nofile={files}")).arg(&program);
        }
        command.arg(directory.path().join("socket")).arg(directory.path()).stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        assert_eq!(BufReader::new(process.stdout.take().unwrap()).lines().next().unwrap().unwrap(), "ready");
        let [(http, http_port), (https, https_port), (tasks, task_port)] = [listen(), listen(), listen()];
        std::thread::spawn(move || {
            tasks.incoming().flatten().for_each(|stream| drop(std::thread::spawn(move || task(stream))));
        });
        let pool = Pool { services: vec![1], port: Port::Fixed(task_port), scheme, ..Pool::default() };
        let bench = Bench { process, directory, http_port, https_port, task_port, pool };
        bench.set_tasks(&[Ipv4Addr::LOCALHOST]);
        bench.set_options(Options::default());
        bench.call(&Request::Listen(vec![Entrance::Http, Entrance::Https]), &[&http.into(), &https.into()]);
        bench
    }

    pub fn call(&self, request: &Request, sockets: &[&OwnedFd]) -> Reply {
        let stream = UnixStream::connect(self.directory.path().join("socket")).unwrap();
        send_whole(&stream, &serde_json::to_vec(request).unwrap(), sockets).unwrap();
        let reply: Reply = serde_json::from_slice(&receive_whole(&stream).unwrap().0).unwrap();
        assert_eq!(reply.problem, "");
        reply
    }

    /// Replaces the tasks. All have the same port, and only that at `127.0.0.1` listens.
    pub fn set_tasks(&self, addresses: &[Ipv4Addr]) {
        let servers = addresses.iter().map(|&address| Server {
            address,
            source: None,
            exposed_port: None,
            version: 0,
            canary: None,
            label: None,
            proximity: None,
        });
        self.call(&Request::SetServers([(1, servers.collect())].into()), &[]);
    }

    /// Replaces the settings, and the routes with one for all requests.
    pub fn set_options(&self, options: Options) {
        self.set_table(options, "~routers.all.rule=PathPrefix(`/`)");
    }

    /// Replaces the routes with the routes of some labels, in the order of their names. `~` stands for
    /// `traefik.http.`.
    pub fn set_labels(&self, lines: &str) {
        self.set_table(Options::default(), lines);
    }

    /// Replaces the settings, and the routes with the routes of some labels.
    pub fn set_table(&self, options: Options, lines: &str) {
        let pairs = lines.lines().filter_map(|line| line.trim().split_once('='));
        let labels: Labels =
            pairs.map(|(name, value)| (name.replace('~', "traefik.http."), value.to_owned())).collect();
        let found = read_labels("web", [&labels, &Labels::new()], true);
        assert_eq!(found.problems, []);
        let routes = found.routers.into_iter().map(|router| {
            let mut steps = Vec::new();
            for name in &router.middlewares {
                let Ok(Middleware::Steps(own)) = &found.middlewares[name] else {
                    panic!("{name} has no steps")
                };
                steps.extend(own.iter().cloned());
            }
            for step in &mut steps {
                if let Step::ForwardAuth(auth) = step {
                    auth.pool = self.pool.clone();
                }
            }
            let backend = Backend { name: "web".to_owned(), pool: self.pool.clone(), ..Backend::default() };
            let target = RouteTarget::Tasks(Box::new(backend));
            Route {
                stack: "shop".to_owned(),
                name: router.name,
                rule: router.rule,
                serves_http: true,
                serves_https: true,
                steps,
                target,
            }
        });
        self.call(&Request::SetTable(Table { options, routes: routes.collect(), ..Table::default() }), &[]);
    }

    pub fn connect(port: u16) -> TcpStream {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        stream
    }

    /// Sends bytes to the port for HTTP, and returns all that arrives until the proxy closes the connection.
    pub fn exchange(&self, bytes: &[u8]) -> String {
        let mut stream = Bench::connect(self.http_port);
        let mut answer = Vec::new();
        // A refusal may reset the connection.
        let _ = stream.write_all(bytes);
        let _ = stream.read_to_end(&mut answer);
        String::from_utf8_lossy(&answer).into_owned()
    }

    /// Sends a request with further lines in its header.
    pub fn get(&self, target: &str, lines: &str) -> String {
        self.exchange(
            format!("GET {target} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n{lines}\r\n").as_bytes(),
        )
    }

    /// Waits until the access log has a number of lines, and returns all.
    pub fn read_log(&self, lines: usize) -> Vec<Value> {
        let read = || fs::read_to_string(self.directory.path().join("access.log")).unwrap_or_default();
        wait_until(&format!("the log has {lines} lines"), || read().matches('\n').count() >= lines);
        read().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Waits until the access log has a number of lines, and returns those with a problem.
    pub fn read_problems(&self, lines: usize) -> Vec<Value> {
        self.read_log(lines).into_iter().filter(|entry| entry["Problem"].is_string()).collect()
    }
}

#[track_caller]
pub fn wait_until(what: &str, is_reached: impl Fn() -> bool) {
    let started = Instant::now();
    while !is_reached() {
        assert!(started.elapsed() < TIMEOUT, "timed out waiting until {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

impl Drop for Bench {
    fn drop(&mut self) {
        self.process.kill().and_then(|()| self.process.wait()).unwrap();
    }
}

/// Reads up to the next empty line, or to the end.
pub fn read_head(stream: &mut impl Read) -> String {
    let mut head = Vec::new();
    let mut byte = [0];
    while !head.ends_with(b"\r\n\r\n") && stream.read_exact(&mut byte).is_ok() {
        head.push(byte[0]);
    }
    String::from_utf8_lossy(&head).into_owned()
}

/// Reads the body that belongs to a header. Chunks keep their framing.
pub fn read_body(stream: &mut impl Read, head: &str) -> String {
    if head.contains("Transfer-Encoding: chunked") {
        return read_head(stream);
    }
    let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).unwrap();
    String::from_utf8_lossy(&body).into_owned()
}

/// Answers a request with its own header and body.
pub fn echo(mut stream: TcpStream) {
    let head = read_head(&mut stream);
    if head.starts_with("GET /silent") {
        read_head(&mut stream);
        return;
    }
    let text = format!("{head}{}", read_body(&mut stream, &head));
    write!(stream, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{text}", text.len())
        .unwrap();
}

/// Switches to a protocol that returns each byte.
pub fn echo_in_tunnel(mut stream: TcpStream) {
    read_head(&mut stream);
    stream
        .write_all(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
        .unwrap();
    drop(std::io::copy(&mut &stream, &mut &stream));
}
