//! Speed of pushes to the registry, compared with Docker's registry from Debian's package. Both serve plain
//! HTTP on the loopback interface and store files on the same disk. Clients send what `docker push` sends.

use crate::{
    clusters::free_port,
    docker::wait_until_ready,
    registry_client::RegistryClient,
    report::{Millis, Report, Spread, report_times},
    tools,
};
use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::{
    fs,
    net::TcpStream,
    path::Path,
    process::Command,
    time::{Duration, Instant},
};
use wharf_tests::{Process, program_directory};

/// Arguments of `registry`.
#[derive(Args, Debug)]
pub struct RegistryArgs {
    /// Size of the large blob
    #[arg(long, default_value_t = 800, value_name = "MB")]
    large: usize,

    /// Number of clients that push at the same time
    #[arg(long, default_value_t = 20, value_name = "N")]
    clients: usize,

    /// Size of the blob of each of these clients
    #[arg(long, default_value_t = 50, value_name = "MB")]
    size: usize,

    /// Number of blobs of 1 kB that 8 clients push
    #[arg(long, default_value_t = 2000, value_name = "N")]
    small: usize,

    /// Number of tags that are listed in pages of 100
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    tags: usize,

    /// Number of rounds. Each measures both registries
    #[arg(long, default_value_t = 5, value_name = "N")]
    rounds: usize,
}

/// Number of clients that push small blobs and tags.
const SMALL_CLIENTS: usize = 8;
/// Number of connections without requests.
const IDLE_CONNECTIONS: usize = 512;
const MANIFEST_TYPE: &str = "application/vnd.docker.distribution.manifest.v2+json";

/// Runs the benchmark and prints the results.
pub fn measure(args: &RegistryArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    let directory = tempfile::tempdir_in(dir).context("cannot create a directory for the registries")?;
    let registries = [start_wharf(directory.path())?, start_docker_registry(directory.path())?];
    let mut random = fastrand::Rng::new();
    let megabyte = 1_000_000;
    // Number of clients, blobs of each client, and bytes of each blob.
    for (what, clients, blobs, size) in [
        (format!("push of {} MB", args.large), 1, 1, args.large * megabyte),
        (
            format!("{} clients push {} MB each", args.clients, args.size),
            args.clients,
            1,
            args.size * megabyte,
        ),
        (
            format!("{} blobs of 1 kB, {SMALL_CLIENTS} clients", args.small),
            SMALL_CLIENTS,
            args.small / SMALL_CLIENTS,
            1000,
        ),
    ] {
        let mut results = [Vec::new(), Vec::new()];
        let mut last_requests = [Vec::new(), Vec::new()];
        for _ in 0..args.rounds {
            for ((registry, results), last_requests) in
                registries.iter().zip(&mut results).zip(&mut last_requests)
            {
                // Each push needs new content, because registries do not store a blob again that they already
                // have.
                let mut content = || Blob::random(&mut random, size);
                let blobs: Vec<Vec<_>> =
                    (0..clients).map(|_| (0..blobs).map(|_| content()).collect()).collect();
                // Earlier writes must not slow down the measured push.
                nix::unistd::sync();
                let (time, last_request) = registry.push(&blobs)?;
                results.push(time);
                last_requests.push(last_request);
            }
        }
        compare(report, &what, &registries, &results);
        for (registry, times) in registries.iter().zip(&last_requests) {
            let what = format!("{}: {what}: longest final PUT", registry.name);
            Millis::of(times).report(report, &what);
        }
    }
    for registry in &registries {
        let times: Vec<_> =
            (0..args.rounds).map(|_| registry.connect_among_idle()).collect::<Result<_, _>>()?;
        let what = format!("{}: new client while {IDLE_CONNECTIONS} are idle", registry.name);
        Millis::of(&times).report(report, &what);
    }
    if args.tags > 0 {
        let [wharf, _] = &registries;
        wharf.push_tags(args.tags)?;
        let lists: Vec<_> = (0..args.rounds).map(|_| wharf.list_tags(args.tags)).collect::<Result<_, _>>()?;
        // Debian's version of Docker's registry always returns all tags.
        report_times(report, &format!("{}: list {} tags in pages of 100", wharf.name, args.tags), &lists);
    }
    Ok(())
}

/// Prints the times of both registries, and how much faster the first one is.
fn compare(report: &mut Report, what: &str, registries: &[Registry; 2], results: &[Vec<Duration>; 2]) {
    for (registry, results) in registries.iter().zip(results) {
        report_times(report, &format!("{}: {what}", registry.name), results);
    }
    let [wharf, other] = results.each_ref().map(|results| Spread::of_times(results).median);
    println!("{what}: wharf is {:.2} times as fast", other / wharf);
    report.add(&format!("{what}: speed relative to {}", registries[1].name), &(other / wharf));
}

/// Content of a blob.
struct Blob {
    content: Vec<u8>,
    digest: String,
}

impl Blob {
    fn new(content: Vec<u8>) -> Self {
        let digest = format!("sha256:{}", hex::encode(Sha256::digest(&content)));
        Blob { content, digest }
    }

    fn random(random: &mut fastrand::Rng, size: usize) -> Self {
        let mut content = vec![0; size];
        random.fill(&mut content);
        Blob::new(content)
    }
}

/// Running registry.
struct Registry {
    name: &'static str,
    address: String,
    _process: Process,
}

impl Registry {
    fn start(name: &'static str, address: String, command: Command, log: &Path) -> anyhow::Result<Self> {
        let process = Process::spawn(command, log);
        let ready = || TcpStream::connect(&address).is_ok();
        wait_until_ready(name, ready).with_context(|| process.output())?;
        Ok(Registry { name, address, _process: process })
    }

    /// Pushes the blobs of each client, one after the other. Returns the time until all clients have
    /// finished, and the longest time of a blob's last request, which finishes its upload.
    fn push(&self, clients: &[Vec<Blob>]) -> anyhow::Result<(Duration, Duration)> {
        let started = Instant::now();
        let last_requests = run_clients(clients.len(), |client| {
            let mut connection = RegistryClient::connect(&self.address)?;
            let mut longest = Duration::ZERO;
            for blob in &clients[client] {
                longest = longest.max(connection.push("bench", &blob.content, &blob.digest)?);
            }
            Ok(longest)
        })?;
        Ok((started.elapsed(), last_requests.into_iter().max().unwrap_or_default()))
    }

    /// Returns the time of the first response to a new client while others have idle connections.
    fn connect_among_idle(&self) -> anyhow::Result<Duration> {
        let idle = (0..IDLE_CONNECTIONS).map(|_| TcpStream::connect(&self.address));
        let _idle: Vec<_> = idle.collect::<Result<_, _>>()?;
        let started = Instant::now();
        let response = RegistryClient::connect(&self.address)?.send("GET", "/v2/", &[], &[])?;
        ensure!(response.status == 200, "{}: status {}", self.name, response.status);
        Ok(started.elapsed())
    }

    /// Pushes an image and sets tags to it.
    fn push_tags(&self, number: usize) -> anyhow::Result<()> {
        let config = Blob::new(b"{}".to_vec());
        RegistryClient::connect(&self.address)?.push("tags", &config.content, &config.digest)?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": {
                "mediaType": "application/vnd.docker.container.image.v1+json",
                "digest": config.digest,
                "size": config.content.len(),
            },
            "layers": [],
        });
        let manifest = manifest.to_string();
        run_clients(SMALL_CLIENTS, |client| {
            let mut connection = RegistryClient::connect(&self.address)?;
            for tag in (client..number).step_by(SMALL_CLIENTS) {
                let path = format!("/v2/tags/manifests/t{tag}");
                let response =
                    connection.send("PUT", &path, &[("content-type", MANIFEST_TYPE)], manifest.as_bytes())?;
                ensure!(response.status == 201, "cannot push a manifest: status {}", response.status);
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Lists all tags and returns the time.
    fn list_tags(&self, expected: usize) -> anyhow::Result<Duration> {
        let mut client = RegistryClient::connect(&self.address)?;
        let mut found = 0;
        let mut last = String::new();
        let started = Instant::now();
        loop {
            // The first `tags` is the name of the repository.
            let path = format!("/v2/tags/tags/list?n=100&last={last}");
            let response = client.send("GET", &path, &[], &[])?;
            let page: serde_json::Value = serde_json::from_slice(&response.body)?;
            let tags = page["tags"].as_array().map_or(&[][..], Vec::as_slice);
            let Some(tag) = tags.last().and_then(|tag| tag.as_str()) else { break };
            found += tags.len();
            tag.clone_into(&mut last);
        }
        let time = started.elapsed();
        ensure!(found == expected, "{} listed {found} of {expected} tags", self.name);
        Ok(time)
    }
}

fn start_wharf(directory: &Path) -> anyhow::Result<Registry> {
    let address = format!("127.0.0.1:{}", free_port());
    let mut command = Command::new(program_directory().join("wharf-registry"));
    command.args(["--allow-everyone", "--listen", &address, "--data-dir"]).arg(directory.join("wharf"));
    Registry::start("wharf-registry", address, command, &directory.join("wharf.log"))
}

fn start_docker_registry(directory: &Path) -> anyhow::Result<Registry> {
    let program = tools::find(tools::DOCKER_REGISTRY)?;
    let version = Command::new(&program).arg("--version").output().context("cannot run docker-registry")?;
    println!("compared with {}", String::from_utf8_lossy(&version.stdout).trim());
    let address = format!("127.0.0.1:{}", free_port());
    let configuration = json!({
        "version": 0.1,
        "log": {"level": "error", "accesslog": {"disabled": true}},
        // The configuration that comes with it has this cache.
        "storage": {"filesystem": {"rootdirectory": directory.join("docker")}, "cache": {"blobdescriptor": "inmemory"}},
        "http": {"addr": address},
    });
    // JSON is also YAML.
    let file = directory.join("docker-registry.yml");
    fs::write(&file, configuration.to_string())?;
    let mut command = Command::new(&program);
    command.arg("serve").arg(&file);
    Registry::start("docker-registry", address, command, &directory.join("docker-registry.log"))
}

/// Runs a function for each client on its own thread, and returns the results.
fn run_clients<T: Send>(
    number: usize,
    run: impl Fn(usize) -> anyhow::Result<T> + Sync,
) -> anyhow::Result<Vec<T>> {
    std::thread::scope(|scope| {
        let run = &run;
        let threads: Vec<_> = (0..number).map(|client| scope.spawn(move || run(client))).collect();
        threads.into_iter().map(|thread| thread.join().expect("clients return errors")).collect()
    })
}
