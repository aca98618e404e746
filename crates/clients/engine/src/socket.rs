//! UNIX sockets on which the endpoints of the Docker Engine API are served: one for each node, and one for
//! the cluster.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::{
        fs::{FileTypeExt, PermissionsExt, chown},
        net::UnixStream as BlockingStream,
    },
    path::{Path, PathBuf},
    time::Duration,
};

use tokio::net::{UnixListener, UnixStream};
use wharf_files::if_exists;

/// Delay after an accept error, which usually means that descriptors ran out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Creates a socket that only its owner can use, and the members of `group` if there is one. A socket that no
/// process uses any more is replaced.
///
/// # Errors
/// If another process uses the socket, the path has another file, or the socket cannot be created.
pub fn bind_socket(path: &Path, group: Option<u32>) -> io::Result<UnixListener> {
    check_unused(path)?;
    let mut name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?.to_owned();
    name.push(".new");
    // The socket is bound under a temporary name, and renamed once it has its permissions. So clients find
    // either the previous socket or the complete new one.
    let temporary: PathBuf = path.with_file_name(name);
    if_exists(fs::remove_file(&temporary))?;
    let listener = UnixListener::bind(&temporary)?;
    if group.is_some() {
        chown(&temporary, None, group)?;
    }
    let mode = if group.is_some() { 0o660 } else { 0o600 };
    fs::set_permissions(&temporary, Permissions::from_mode(mode))?;
    fs::rename(&temporary, path)?;
    Ok(listener)
}

/// Checks that the path may be replaced: it is free, or has a socket on which nobody listens.
fn check_unused(path: &Path) -> io::Result<()> {
    let Some(metadata) = if_exists(fs::symlink_metadata(path))? else { return Ok(()) };
    if !metadata.file_type().is_socket() {
        return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path has a file that is no socket"));
    }
    match BlockingStream::connect(path) {
        Ok(_) => Err(io::Error::new(io::ErrorKind::AddrInUse, "another program uses this socket")),
        Err(_) => Ok(()),
    }
}

/// Accepts connections forever, and serves each in its own tokio task.
pub async fn serve_socket<F>(listener: UnixListener, serve: impl Fn(UnixStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                tokio::spawn(serve(stream));
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept connections to the socket of the Docker Engine API");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn a_socket_is_private_and_replaces_only_unused_ones() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("docker.sock");
        let first = bind_socket(&path, None).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(bind_socket(&path, None).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(first);
        let own_group = fs::metadata(&path).map(|metadata| std::os::unix::fs::MetadataExt::gid(&metadata));
        let second = bind_socket(&path, own_group.ok()).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
        let server = tokio::spawn(serve_socket(second, |stream| async move { drop(stream) }));
        let mut client = UnixStream::connect(&path).await.unwrap();
        assert_eq!(client.read(&mut [0; 1]).await.unwrap(), 0);
        server.abort();
        let file = directory.path().join("file");
        fs::write(&file, "data").unwrap();
        assert_eq!(bind_socket(&file, None).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&file).unwrap(), b"data");
    }
}
