//! `wharf backup`: writes the state of the cluster to a file, and verifies such files.

use crate::{
    cli::{Backup as Args, Format, InspectFormat},
    client::Client,
    failure::{Failure, Result},
    output::{format_bytes, print_line, print_value, time},
};
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use std::{
    fs::{self, File},
    io::{IsTerminal, Read, Write, stderr, stdout},
    os::unix::fs::PermissionsExt,
    path::Path,
    time::Duration,
};
use tempfile::NamedTempFile;
use tonic::Streaming;
use wharf_codec::backup::{Backup, Header};
use wharf_proto::v1::{BackupChunk, BackupRequest};

/// First bytes of every backup.
const MAGIC: &[u8] = b"WHARFBAK";
/// Time after which progress is shown.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// Creates a backup, or inspects an existing one, which needs no connection to a cluster.
///
/// # Errors
/// If the backup is incomplete, or the file cannot be written.
pub(crate) async fn backup<'a>(open_client: impl Fn() -> Result<&'a Client>, args: Args) -> Result<()> {
    let Some(path) = args.file.as_deref() else {
        return super::backup_repository::run(open_client, &args).await;
    };
    if args.inspect {
        return print_details(path, args.output);
    }
    if path == Path::new("-") {
        if stdout().is_terminal() {
            return Err(Failure::usage(
                "cannot write a backup to a terminal: use a file name or redirect the output",
            ));
        }
        receive_backup(open_client()?, &mut stdout().lock()).await?;
        return Ok(stdout().flush()?);
    }
    if !args.force {
        check_replaceable(path)?;
    }
    write_file(open_client()?, path).await
}

/// Writes a backup to a file, which it replaces only by a complete backup.
pub(in crate::commands) async fn write_file(client: &Client, path: &Path) -> Result<()> {
    let directory =
        path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // The temporary file is only readable by its owner, and removed after an error.
    let mut file = NamedTempFile::with_prefix_in(".wharf-backup", directory)
        .map_err(Failure::of_file("create a file in", directory))?;
    receive_backup(client, &mut file).await?;
    // The received file is verified before it replaces an older backup.
    let backup = Backup::open(file.as_file())
        .map_err(|error| Failure::failed(format!("the cluster sent an invalid backup: {error}")))?;
    let header = backup.header;
    let size = backup.size;
    file.as_file().sync_all()?;
    file.persist(path)
        .map_err(|error| Failure::failed(format!("cannot write {}: {}", path.display(), error.error)))?;
    // The new name of the file is part of the directory, which must reach the disk as well.
    File::open(directory)?.sync_all()?;
    print_line(&format!(
        "{}: backup of cluster {} at index {}, {}; it contains the private key of the cluster's authority: store it securely",
        path.display(),
        header.cluster,
        header.index,
        format_bytes(size)
    ))
}

/// Fails if the path holds a file that is neither a backup nor empty.
fn check_replaceable(path: &Path) -> Result<()> {
    let mut start = Vec::new();
    match File::open(path) {
        Ok(file) => file.take(MAGIC.len() as u64).read_to_end(&mut start)?,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(Failure::failed(format!("cannot replace {}: {error}", path.display()))),
    };
    if start == MAGIC || start.is_empty() {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{} exists and is not a backup; use another name, or overwrite it with --force",
        path.display()
    )))
}

async fn receive_backup(client: &Client, out: &mut impl Write) -> Result<()> {
    let mut stream: Streaming<BackupChunk> =
        client.call(|mut api| async move { api.backup(BackupRequest {}).await }).await?;
    let progress = TransferProgress::new("backup", /* size */ None);
    while let Some(chunk) = stream.message().await? {
        out.write_all(&chunk.data)?;
        progress.add(chunk.data.len());
    }
    Ok(())
}

/// JSON output of `--inspect`.
#[derive(Serialize)]
struct BackupDetails {
    #[serde(flatten)]
    header: Header,
    size: u64,
    checksum: String,
}

fn print_details(path: &Path, format: InspectFormat) -> Result<()> {
    let Backup { header, size, checksum, .. } = open(path)?;
    if fs::metadata(path)?.permissions().mode() & 0o077 != 0 {
        eprintln!(
            "warning: other users can read {}, which contains the private key of the cluster's authority",
            path.display()
        );
    }
    let checksum = checksum.iter().map(|byte| format!("{byte:02x}")).collect();
    if format == InspectFormat::Json {
        return print_value(&BackupDetails { header, size, checksum }, Format::Json);
    }
    for (name, value) in [
        ("cluster", header.cluster),
        (
            "taken",
            format!(
                "{} ({} ago)",
                time::format_timestamp(header.taken_at.0),
                time::format_age(header.taken_at.0)
            ),
        ),
        ("index", format!("{} (term {})", header.index, header.term)),
        ("written by", format!("wharf-controller {}", header.version)),
        ("controllers", header.controllers.to_string()),
        ("nodes", header.nodes.to_string()),
        ("stacks", header.stacks.to_string()),
        ("services", header.services.to_string()),
        ("tasks", header.tasks.to_string()),
        ("size", format_bytes(size)),
        ("checksum", format!("{checksum} (sha256, verified)")),
    ] {
        print_line(&format!("{name:<12} {value}"))?;
    }
    Ok(())
}

/// Opens a backup file and verifies it.
pub(in crate::commands) fn open(path: &Path) -> Result<Backup<File>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            return Err(Failure::not_found(format!("there is no file {}", path.display())));
        }
        Err(error) => return Err(Failure::failed(format!("cannot read {}: {error}", path.display()))),
    };
    Backup::open(file).map_err(Failure::of_file("use", path))
}

/// Progress of a long transfer, shown on a terminal.
pub(super) struct TransferProgress {
    bar: ProgressBar,
    started: std::time::Instant,
}

impl TransferProgress {
    pub(in crate::commands) fn new(label: &'static str, size: Option<u64>) -> Self {
        let bar = size.map_or_else(ProgressBar::no_length, ProgressBar::new);
        let template = if size.is_some() { "{msg} {bytes}/{total_bytes}" } else { "{msg} {bytes}" };
        bar.set_draw_target(indicatif::ProgressDrawTarget::hidden());
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style);
        }
        bar.set_message(label);
        TransferProgress { bar, started: std::time::Instant::now() }
    }

    pub(in crate::commands) fn add(&self, bytes: usize) {
        if self.bar.is_hidden() && stderr().is_terminal() && self.started.elapsed() >= PROGRESS_DELAY {
            self.bar.set_draw_target(indicatif::ProgressDrawTarget::stderr());
        }
        self.bar.inc(bytes as u64);
    }
}

impl Drop for TransferProgress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
