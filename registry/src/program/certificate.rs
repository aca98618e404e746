//! TLS with a certificate given by the user. Its files are read again when they change.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use wharf_identity::{CredentialsCell, client_verifier};

/// Interval between checks whether the files have changed.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns a TLS configuration with this certificate, which is read again while the process is running.
/// Client certificates of the cluster are accepted if `cluster` contains the registry's own identity.
pub(crate) fn load_server_config(
    certificate: &Path,
    key: &Path,
    cluster: Option<&CredentialsCell>,
) -> Result<Arc<ServerConfig>> {
    let files = Files { certificate: certificate.to_owned(), key: key.to_owned() };
    // The state is read before the files, so that `reload` notices a change while they are read.
    let state = files.read_states();
    let current = Arc::new(CurrentCertificate(RwLock::new(Arc::new(files.read()?))));
    let verifier = match cluster {
        Some(credentials) => {
            client_verifier(credentials).context("cannot use the certificate authority of the cluster")?
        }
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let mut config = wharf_tls::configure_server()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::clone(&current) as Arc<dyn ResolvesServerCert>);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    wharf_tls::disable_resumption(&mut config);
    tokio::spawn(reload(files, state, current));
    Ok(Arc::new(config))
}

/// Reads the certificate again when its files change. Never returns.
async fn reload(files: Files, mut state: FileStates, current: Arc<CurrentCertificate>) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let new_state = files.read_states();
        if new_state == state {
            continue;
        }
        state = new_state;
        match files.read() {
            Ok(certificate) => {
                *current.0.write() = Arc::new(certificate);
                tracing::info!(file = %files.certificate.display(), "read the changed certificate");
            }
            // This also happens briefly when only one of the two files has been replaced yet.
            Err(error) => {
                tracing::warn!(
                    "cannot use the changed certificate; the previous one stays in use: {error:#}"
                );
            }
        }
    }
}

/// Files of a certificate and its key.
struct Files {
    certificate: PathBuf,
    key: PathBuf,
}

/// Modification time, size and inode number of each file; `None` if it cannot be read.
type FileStates = [Option<(SystemTime, u64, u64)>; 2];

impl Files {
    fn read_states(&self) -> FileStates {
        [&self.certificate, &self.key].map(|path| {
            let metadata = fs::metadata(path).ok()?;
            Some((metadata.modified().ok()?, metadata.len(), metadata.ino()))
        })
    }

    fn read(&self) -> Result<CertifiedKey> {
        let certificate = self.certificate.display();
        let key = self.key.display();
        let chain: Vec<_> = CertificateDer::pem_file_iter(&self.certificate)
            .and_then(Iterator::collect)
            .with_context(|| format!("cannot read the certificate {certificate}"))?;
        ensure!(!chain.is_empty(), "{certificate} contains no PEM certificate");
        let private = PrivateKeyDer::from_pem_file(&self.key)
            .with_context(|| format!("cannot read the private key {key}"))?;
        CertifiedKey::from_der(chain, private, &wharf_tls::crypto_provider())
            .with_context(|| format!("cannot use {certificate} with {key}"))
    }
}

/// Certificate for new connections.
#[derive(Debug)]
struct CurrentCertificate(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for CurrentCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.read()))
    }
}
