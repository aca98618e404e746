//! Downloads files for `ADD URL` into the node's file store.
//!
//! With `--checksum`, the digest is known in advance, and a stored file is reused without a request. The
//! server's `Last-Modified` time becomes part of the image, so it is saved in a small file next to the
//! content.

use std::io::Write;
use std::path::PathBuf;
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::StreamExt;
use parking_lot::Mutex;
use wharf_files::run_blocking;
use wharf_image::Digest;
use wharf_tls::http::{find_cause, prepare_client};

use crate::context::store::FileStore;

/// Largest size of a downloaded file in bytes.
const MAX_DOWNLOAD_SIZE: u64 = 16 << 30;

/// Downloaded file.
pub(super) struct FetchedFile {
    pub digest: Digest,
    /// Modification time that the server has reported, in seconds since 1970. As in BuildKit, it is 0 if the
    /// server reports none.
    pub mtime: i64,
}

/// Downloads files.
#[derive(Default)]
pub(super) struct Fetcher {
    client: Mutex<Option<reqwest::Client>>,
    /// End of the error if a server cannot be reached.
    hint: &'static str,
}

impl Fetcher {
    /// Returns a fetcher without connections. `hint` ends the error if a server cannot be reached.
    pub(super) fn new(hint: &'static str) -> Self {
        Fetcher { hint, ..Fetcher::default() }
    }

    /// Returns the HTTP client, and creates it on the first call.
    fn client(&self) -> Result<reqwest::Client> {
        let mut client = self.client.lock();
        if let Some(client) = &*client {
            return Ok(client.clone());
        }
        let mut tls = wharf_tls::MachineRoots::new(rustls::RootCertStore::empty()).configure_client()?;
        tls.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let new_client = prepare_client(tls)
            // The read timeout applies to each read, and not to the whole download, so that large files can
            // take longer.
            .connect_timeout(std::time::Duration::from_secs(30))
            .read_timeout(std::time::Duration::from_secs(60))
            .build()
            .map_err(|e| anyhow!(find_cause(&e)))?;
        Ok(client.insert(new_client).clone())
    }

    /// Downloads a file into the store, unless a file with the expected digest already exists.
    pub(super) async fn fetch(
        &self,
        url: &str,
        checksum: Option<&str>,
        store: &FileStore,
    ) -> Result<FetchedFile> {
        let expected = checksum
            .map(|text| text.parse::<Digest>().with_context(|| format!("--checksum={text:.80}")))
            .transpose()?;
        if let Some(digest) = expected
            && let Some(mtime) = find_stored_mtime(store, digest, url).await?
        {
            return Ok(FetchedFile { digest, mtime });
        }
        let response = self.client()?.get(url).send().await.map_err(|e| {
            let hint = if e.is_connect() { self.hint } else { "" };
            anyhow!("{url}: {}{hint}", find_cause(&e))
        })?;
        ensure!(response.status().is_success(), "{url}: the server returned {}", response.status());
        let header = response.headers().get("last-modified").and_then(|value| value.to_str().ok());
        let mtime = header.and_then(parse_http_date).unwrap_or(0);
        let mut incoming = store.create_file().with_context(|| format!("cannot store {url}"))?;
        let mut body = response.bytes_stream();
        while let Some(chunk) = body.next().await {
            let chunk = chunk.map_err(|e| anyhow!("{url}: {}", find_cause(&e)))?;
            incoming.write_all(&chunk).with_context(|| format!("cannot store {url}"))?;
            if incoming.size() > MAX_DOWNLOAD_SIZE {
                bail!("{url} has more than {MAX_DOWNLOAD_SIZE} bytes");
            }
        }
        let (digest, _) = incoming.commit(expected.as_ref()).with_context(|| url.to_owned())?;
        // Only a download with `--checksum` can be reused, so only its time is saved.
        if expected.is_some() {
            let written = std::fs::write(time_path(store, &digest, url), mtime.to_string());
            written.with_context(|| format!("cannot store {url}"))?;
        }
        Ok(FetchedFile { digest, mtime })
    }
}

/// Returns the modification time of an earlier download of `url`, if the store still has both its content and
/// that time.
async fn find_stored_mtime(store: &FileStore, digest: Digest, url: &str) -> Result<Option<i64>> {
    let mtime_path = time_path(store, &digest, url);
    let store = store.clone();
    run_blocking(move || -> Result<_> {
        if !store.contains_intact(&digest) {
            return Ok(None);
        }
        Ok(std::fs::read_to_string(mtime_path).ok().and_then(|time| time.parse::<i64>().ok()))
    })
    .await
}

/// Returns the path of the file with the modification time of a stored download. Another URL can have the
/// same content with another time. The name contains a hash of the URL, because URLs can contain passwords.
fn time_path(store: &FileStore, digest: &Digest, url: &str) -> PathBuf {
    store.path(digest).with_extension(&Digest::of(url.as_bytes()).hex()[..16])
}

/// Parses a date such as `Wed, 21 Oct 2015 07:28:00 GMT`, and returns seconds since 1970.
fn parse_http_date(text: &str) -> Option<i64> {
    httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok()?.as_secs().try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    const TIME: &str = "Wed, 21 Oct 2015 07:28:00 GMT";

    /// Answers each request with `text`. Returns the URL and the number of requests.
    async fn serve(text: &'static str) -> (String, Arc<AtomicUsize>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/file", listener.local_addr().unwrap());
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                counter.fetch_add(1, Ordering::Relaxed);
                let mut stream = BufReader::new(stream);
                let mut line = String::new();
                // The headers end with an empty line, which has two bytes.
                while stream.read_line(&mut line).await.is_ok_and(|length| length > 2) {
                    line.clear();
                }
                let head = format!(
                    "HTTP/1.1 200 OK\r\nContent-Length: {}\r\nLast-Modified: {TIME}\r\nConnection: close",
                    text.len()
                );
                let _ = stream.write_all(format!("{head}\r\n\r\n{text}").as_bytes()).await;
            }
        });
        (url, requests)
    }

    #[tokio::test]
    async fn a_truncated_download_is_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let store = FileStore::open(directory.path()).unwrap();
        let (url, requests) = serve("the whole file").await;
        let digest = Digest::of(b"the whole file");
        let checksum = digest.to_string();
        let fetcher = Fetcher::default();
        for _ in 0..2 {
            let fetched = fetcher.fetch(&url, Some(&checksum), &store).await.unwrap();
            assert_eq!((fetched.digest, Some(fetched.mtime)), (digest, parse_http_date(TIME)));
        }
        assert_eq!(requests.load(Ordering::Relaxed), 1, "the stored file is used");
        // After a power failure, the file can be shorter than it was.
        std::fs::write(store.path(&digest), "the wh").unwrap();
        fetcher.fetch(&url, Some(&checksum), &store).await.unwrap();
        assert_eq!(std::fs::read_to_string(store.path(&digest)).unwrap(), "the whole file");
    }

    #[test]
    fn http_dates_are_parsed() {
        assert_eq!(parse_http_date(TIME), Some(1_445_412_480));
        assert_eq!(parse_http_date("yesterday"), None);
    }
}
