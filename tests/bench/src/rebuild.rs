//! Time to build an image again without changes and with one changed file.

use crate::report::{Millis, Report};
use anyhow::Context;
use clap::Args;
use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};
use wharf_tests::{Cluster, Options, import_busybox};

/// Arguments of `rebuild`.
#[derive(Args, Debug)]
pub struct RebuildArgs {
    /// Number of rounds of each case
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,

    /// Number of files of 1 MB in the context
    #[arg(long, default_value_t = 1000, value_name = "N")]
    files: u32,
}

/// Time after which a changed file's digest can be cached. Younger files are read again, because their
/// modification times might hide another change.
const CACHE_DELAY: Duration = Duration::from_secs(3);

/// Runs the benchmark and prints the results.
pub fn measure(args: &RebuildArgs, dir: &Path, report: &mut Report) -> anyhow::Result<()> {
    let context = tempfile::tempdir_in(dir).context("cannot create a directory for the context")?;
    let cluster = Cluster::start_with(Options { controllers: 3, agents: 1, ..Options::realistic() });
    let base = import_busybox(&cluster, "1");
    write_context(context.path(), &base, args.files).context("cannot write the context")?;
    let directory = context.path().to_string_lossy().into_owned();
    // Use a separate cache directory, where the client stores the digests of the context's files.
    let cache = cluster.path("cache");
    let build = || {
        let mut command = cluster.client_command(&["image", "build", "-q", "-t", "bench:1", &directory]);
        let start = Instant::now();
        let output = command.env("XDG_CACHE_HOME", &cache).output().context("cannot run wharf")?;
        let duration = start.elapsed();
        anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok::<_, anyhow::Error>(duration)
    };
    Millis::of(&[build()?]).report(report, "first build, nothing cached");
    std::thread::sleep(CACHE_DELAY);
    // This build caches the digests of the files, which were too young before.
    build()?;
    let cached = (0..args.rounds).map(|_| build()).collect::<Result<Vec<_>, _>>()?;
    Millis::of(&cached).report(report, "everything cached");
    let mut changed = Vec::new();
    for round in 0..args.rounds {
        fs::write(context.path().join("src/app.sh"), format!("#!/bin/sh\necho {round}\n"))?;
        changed.push(build()?);
    }
    Millis::of(&changed).report(report, "one file changed");
    Ok(())
}

/// Writes a context with some source files that are copied into the image and many files that are not.
fn write_context(directory: &Path, base: &str, files: u32) -> std::io::Result<()> {
    let dockerfile =
        format!("FROM {base}\nWORKDIR /app\nCOPY src/ ./\nRUN chmod +x app.sh\nCMD [\"/app/app.sh\"]\n");
    fs::write(directory.join("Dockerfile"), dockerfile)?;
    fs::create_dir_all(directory.join("src/deep"))?;
    fs::create_dir(directory.join("data"))?;
    fs::write(directory.join("src/app.sh"), "#!/bin/sh\necho built\n")?;
    fs::write(directory.join("src/deep/data"), "x".repeat(300_000))?;
    for number in 0..files {
        let mut piece = vec![0_u8; 1_000_000];
        piece[..4].copy_from_slice(&number.to_le_bytes());
        fs::write(directory.join("data").join(number.to_string()), piece)?;
    }
    Ok(())
}
