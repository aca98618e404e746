//! Time to pull and unpack an image, compared with dockerd and the same registry.

mod serving;

pub use serving::measure_serving;

use crate::{
    clusters::free_port,
    docker::{Docker, wait_until_ready},
    report::{Report, Spread, report_times},
    usage::{own_cpu_time, tree_cpu_time},
};
use anyhow::{Context, bail, ensure};
use clap::Args;
use std::{
    fs::{self, File},
    net::TcpStream,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};
use wharf_image::{
    Digest, ImageName, Images, ImagesOptions, Platform, PullOptions, RegistryImage, RegistryOptions,
    Transfer, bundle, registry::RegistryClient, storage::content::ContentStore,
};
use wharf_tests::{Process, busybox_rootfs, program_directory};

/// Size of each layer in percent of the image.
const LAYER_PERCENTAGES: [u64; 8] = [30, 20, 15, 10, 10, 8, 5, 2];
/// Directories whose files form the image. Their mix of programs, libraries and texts resembles real images.
const SOURCES: [&str; 7] = [
    "/usr/bin",
    "/usr/lib/x86_64-linux-gnu",
    "/usr/share/doc",
    "/usr/share/perl",
    "/usr/lib/python3",
    "/usr/include",
    "/usr/lib/gcc",
];
/// Largest file in the image, in bytes.
const MAX_FILE_SIZE: u64 = 40_000_000;

/// Arguments of `pull`.
#[derive(Args, Debug)]
pub struct PullArgs {
    /// Total size of the files in the image's 8 layers
    #[arg(long, default_value_t = 300, value_name = "MB")]
    size: u64,

    /// Number of rounds. Each pulls with Wharf and with Docker
    #[arg(long, default_value_t = 5, value_name = "N")]
    rounds: usize,

    /// Measure the time from the command until the image serves on this many nodes, such as 1,10. The disk
    /// needs 1.5 times the size for each node
    #[arg(long, value_delimiter = ',', value_name = "N", value_parser = clap::value_parser!(u8).range(1..=50))]
    pub nodes: Vec<u8>,

    /// Do not measure Docker
    #[arg(long)]
    without_docker: bool,
}

/// Runs the benchmark and prints the results.
pub async fn measure(args: &PullArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    ensure!(nix::unistd::geteuid().is_root(), "unpacking images requires root");
    let directory = tempfile::tempdir_in(dir).context("cannot create a directory for the images")?;
    let address = format!("127.0.0.1:{}", free_port());
    let _registry = start_registry(&address, directory.path())?;
    let name: ImageName = format!("{address}/bench:latest").parse()?;
    let (compressed, files) = publish(args.size * 1_000_000, &name, directory.path()).await?;
    println!(
        "an image of {} layers, {} MB in {files} files, {} MB compressed",
        LAYER_PERCENTAGES.len(),
        args.size,
        compressed / 1_000_000
    );
    let docker =
        if args.without_docker { None } else { Some(Docker::without_network(&address, directory.path())?) };
    let mut wharf_times = Times::default();
    let mut docker_times = Times::default();
    for round in 1..=args.rounds {
        wharf_times.push(pull(&name, &directory.path().join("images")).await?);
        if let Some(docker) = &docker {
            docker_times.push(pull_with(docker, &name)?);
        }
        let last = |times: &Times| times.wall.last().map_or_else(String::new, |took| format!("{took:.2?}"));
        println!("round {round}: wharf {}, dockerd {}", last(&wharf_times), last(&docker_times));
    }
    wharf_times.report(report, "wharf");
    if docker.is_some() {
        docker_times.report(report, "dockerd");
        let ratio = Spread::of_times(&wharf_times.wall).median / Spread::of_times(&docker_times.wall).median;
        println!("wharf takes {:.0} percent of dockerd's time", ratio * 100.0);
        report.add("share of dockerd's time", &ratio);
    }
    Ok(())
}

/// Time of one pull.
#[derive(Clone, Copy)]
struct PullTime {
    wall: Duration,
    /// CPU time of the pulling program.
    cpu: Duration,
}

/// Times of all pulls by one program.
#[derive(Default)]
struct Times {
    wall: Vec<Duration>,
    cpu: Vec<Duration>,
}

impl Times {
    fn push(&mut self, time: PullTime) {
        self.wall.push(time.wall);
        self.cpu.push(time.cpu);
    }

    fn report(&self, report: &mut Report, program: &str) {
        report_times(report, &format!("{program}: pull and unpack"), &self.wall);
        report_times(report, &format!("{program}: CPU time"), &self.cpu);
    }
}

fn start_registry(address: &str, directory: &Path) -> anyhow::Result<Process> {
    let mut command = Command::new(program_directory().join("wharf-registry"));
    command.args(["--allow-everyone", "--listen", address, "--data-dir"]).arg(directory.join("registry"));
    let registry = Process::spawn(command, &directory.join("registry.log"));
    wait_until_ready("the registry", || TcpStream::connect(address).is_ok())?;
    Ok(registry)
}

/// Creates the image from files of this machine and pushes it to the registry. Returns its compressed size in
/// bytes and its number of files.
async fn publish(size: u64, name: &ImageName, directory: &Path) -> anyhow::Result<(u64, usize)> {
    let archive = directory.join("image.tar");
    let files = write_archive(&archive, size).context("cannot create the image")?;
    let content = ContentStore::open(&directory.join("content"))?;
    let loaded = bundle::load(&content, File::open(&archive)?)?;
    fs::remove_file(&archive)?;
    let image = loaded.first().context("the archive contains no image")?;
    let client = RegistryClient::new(RegistryOptions::default());
    let transfer = Transfer::new(client.clone(), content, None);
    transfer.upload(&image.top, RegistryImage { name, credentials: None }).await?;
    let uploaded = client.inspect(name, &Platform::host(), None).await?;
    let compressed = uploaded.manifest.layers.iter().map(|layer| layer.size).sum();
    // The local copy was only needed for the upload.
    fs::remove_dir_all(directory.join("content"))?;
    Ok((compressed, files))
}

/// Writes an archive in the format of `docker save`: uncompressed layers, a config and a manifest. Returns
/// the number of files. The image runs a web server on port 80.
fn write_archive(path: &Path, size: u64) -> anyhow::Result<usize> {
    let mut paths = Vec::new();
    for source in SOURCES {
        list_files(Path::new(source), &mut paths);
    }
    // The same files are in the same layers in every run.
    paths.sort();
    fastrand::Rng::with_seed(1).shuffle(&mut paths);
    let mut paths = paths.into_iter();
    let mut archive = tar::Builder::new(File::create(path)?);
    let mut diff_ids = Vec::new();
    let mut layers = Vec::new();
    let mut count = 0;
    let server = tempfile::tempdir()?;
    busybox_rootfs(server.path());
    fs::write(server.path().join("data/index.html"), "hello")?;
    for (index, share) in LAYER_PERCENTAGES.iter().enumerate() {
        let mut layer = tar::Builder::new(Vec::new());
        layer.follow_symlinks(false);
        let mut remaining_bytes = size * share / 100;
        // A layer can be up to 100 kB too small, because few files have exactly the remaining size.
        while remaining_bytes > 100_000 {
            let Some((path, length)) = paths.next() else { bail!("this machine has too few files") };
            if length > remaining_bytes || length > MAX_FILE_SIZE {
                continue;
            }
            layer.append_path_with_name(&path, path.strip_prefix("/")?)?;
            remaining_bytes -= length;
            count += 1;
        }
        if index + 1 == LAYER_PERCENTAGES.len() {
            layer.append_path_with_name(server.path().join("bin/busybox"), "busybox")?;
            layer.append_path_with_name(server.path().join("data/index.html"), "index.html")?;
        }
        let bytes = layer.into_inner()?;
        diff_ids.push(Digest::of(&bytes).to_string());
        let name = format!("{index}/layer.tar");
        append(&mut archive, &name, &bytes)?;
        layers.push(name);
    }
    let config = serde_json::json!({
        "architecture": Platform::host().architecture, "os": "linux",
        "config": {"Cmd": ["/busybox", "httpd", "-f", "-h", "/"]},
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    });
    let list = serde_json::json!([{"Config": "config.json", "RepoTags": [], "Layers": layers}]);
    append(&mut archive, "config.json", config.to_string().as_bytes())?;
    append(&mut archive, "manifest.json", list.to_string().as_bytes())?;
    archive.finish()?;
    Ok(count)
}

fn append(archive: &mut tar::Builder<File>, name: &str, bytes: &[u8]) -> anyhow::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_size(bytes.len() as u64);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    Ok(archive.append_data(&mut header, name, bytes)?)
}

/// Adds the regular files below a directory with their sizes. Unreadable files are skipped.
fn list_files(directory: &Path, into: &mut Vec<(PathBuf, u64)>) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(found) if found.is_dir() => list_files(&entry.path(), into),
            Ok(found) if found.is_file() => into.push((entry.path(), found.len())),
            _ => {}
        }
    }
}

/// Pulls the image into an empty directory, with the same code as agents.
async fn pull(name: &ImageName, root: &Path) -> anyhow::Result<PullTime> {
    if root.exists() {
        fs::remove_dir_all(root)?;
    }
    // Earlier writes must not slow down the measured pull.
    nix::unistd::sync();
    let options = ImagesOptions::for_agent(root);
    let images = tokio::task::spawn_blocking(move || Images::open(options)).await??;
    let start = Instant::now();
    let used = own_cpu_time();
    images.pull(name, &Platform::host(), &PullOptions::default()).await?;
    Ok(PullTime { wall: start.elapsed(), cpu: own_cpu_time() - used })
}

/// Pulls the image with Docker.
fn pull_with(docker: &Docker, name: &ImageName) -> anyhow::Result<PullTime> {
    let name = name.to_string();
    // This fails in the first round, when there is no image yet.
    let _ = docker.run(&["image", "rm", "--force", &name]);
    nix::unistd::sync();
    let start = Instant::now();
    let used = tree_cpu_time(docker.pid());
    docker.run(&["pull", "--quiet", &name])?;
    Ok(PullTime { wall: start.elapsed(), cpu: tree_cpu_time(docker.pid()).saturating_sub(used) })
}
