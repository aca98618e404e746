//! Registries with a certificate of a private CA, with and without client certificates.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::http::Version;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::crypto::ring::default_provider;
use tokio_rustls::rustls::pki_types::PrivateKeyDer;
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};
use wharf_image::registry::{ClientIdentity, RegistryClient, RegistryError, RevokedServers};
use wharf_image::{Images, PullError, PullOptions, RegistryOptions, RegistrySettings};

use crate::support::{Archive, Registry, TestDirectory, TestImage, amd64, new_options};

/// CA that signs server and client certificates.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: rcgen::Certificate,
}

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().unwrap();
        let certificate = params.self_signed(&key).unwrap();
        Authority { issuer: Issuer::new(params, key), certificate }
    }

    fn sign(&self, name: &str) -> (rcgen::Certificate, KeyPair) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    fn identity(&self) -> ClientIdentity {
        let (certificate, key) = self.sign("client");
        ClientIdentity {
            authority: self.pem(),
            chain: certificate.pem().into_bytes(),
            key: key.serialize_pem().into_bytes(),
        }
    }

    fn pem(&self) -> Vec<u8> {
        self.certificate.pem().into_bytes()
    }
}

/// Certificates that a server requests from its clients.
enum ClientCertificates<'a> {
    None,
    /// Clients can connect without a certificate, but one of another CA is rejected. Wharf's registry does
    /// this.
    Optional(&'a Authority),
    Required(&'a Authority),
}

/// Starts a TLS proxy in front of a registry and returns its port.
async fn start_tls_proxy(backend: SocketAddr, authority: &Authority, clients: ClientCertificates<'_>) -> u16 {
    let (certificate, key) = authority.sign("127.0.0.1");
    let provider = Arc::new(default_provider());
    let config =
        ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions().unwrap();
    let new_verifier = |clients: &Authority| {
        let mut roots = RootCertStore::empty();
        roots.add(clients.certificate.der().clone()).unwrap();
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
    };
    let config = match clients {
        ClientCertificates::None => config.with_no_client_auth(),
        ClientCertificates::Optional(clients) => {
            config.with_client_cert_verifier(new_verifier(clients).allow_unauthenticated().build().unwrap())
        }
        ClientCertificates::Required(clients) => {
            config.with_client_cert_verifier(new_verifier(clients).build().unwrap())
        }
    };
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let mut config = config.with_single_cert(vec![certificate.der().clone()], key).unwrap();
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Ok(mut stream) = acceptor.accept(stream).await else { return };
                let mut backend_stream = tokio::net::TcpStream::connect(backend).await.unwrap();
                let _ = tokio::io::copy_bidirectional(&mut stream, &mut backend_stream).await;
            });
        }
    });
    port
}

async fn start_registry() -> Registry {
    let registry = Registry::start().await;
    TestImage::new().layer(Archive::new().file("a", b"1")).publish(&registry, "app", "latest");
    registry
}

/// Pulls into a new directory.
async fn pull(
    port: u16,
    extra_roots: Vec<Vec<u8>>,
    identity: Option<ClientIdentity>,
) -> Result<(), PullError> {
    let directory = TestDirectory::new();
    let mut options = new_options(&directory);
    options.registry.extra_roots = extra_roots;
    options.registry.identity = identity;
    let name = format!("127.0.0.1:{port}/app").parse().unwrap();
    Images::open(options).unwrap().pull(&name, &amd64(), &PullOptions::default()).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn requires_a_trusted_ca() {
    let registry = start_registry().await;
    let ca = Authority::new("one");
    let port = start_tls_proxy(registry.address, &ca, ClientCertificates::None).await;
    let error = pull(port, Vec::new(), None).await.unwrap_err();
    assert!(matches!(error, PullError::Registry(RegistryError::Tls { .. })), "{error}");
    let text = error.to_string();
    assert!(
        text.contains("UnknownIssuer; add the CA certificate") && text.contains("--registry-ca"),
        "{text}"
    );
    pull(port, vec![ca.pem()], None).await.unwrap();
    let bad = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n".to_vec();
    let error = pull(port, vec![bad], None).await.unwrap_err();
    assert!(matches!(error, PullError::Registry(RegistryError::Setup(_))), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn speaks_http2_only_on_request() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let ca = Authority::new("one");
    let port = start_tls_proxy(listener.local_addr().unwrap(), &ca, ClientCertificates::None).await;
    let app: axum::Router = axum::Router::new().fallback(|version: Version| async move {
        if version == Version::HTTP_2 { r#"{"repositories":["two"]}"# } else { r#"{"repositories":["one"]}"# }
    });
    tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
    let host = format!("127.0.0.1:{port}");
    for (offers_http2, version) in [(false, "one"), (true, "two")] {
        let options =
            RegistryOptions { extra_roots: vec![ca.pem()], offers_http2, ..RegistryOptions::default() };
        assert_eq!(RegistryClient::new(options).list_repositories(&host, None).await.unwrap(), [version]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_for_another_name_needs_no_other_ca() {
    let registry = start_registry().await;
    let ca = Authority::new("one");
    let port = start_tls_proxy(registry.address, &ca, ClientCertificates::None).await;
    let options = RegistryOptions { extra_roots: vec![ca.pem()], attempts: 1, ..RegistryOptions::default() };
    let name = format!("localhost:{port}/app").parse().unwrap();
    let text = RegistryClient::new(options).resolve(&name, None).await.unwrap_err().to_string();
    assert!(text.contains("wharf-registry --advertise") && !text.contains("--registry-ca"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_a_client_certificate_when_requested() {
    let registry = start_registry().await;
    let ca = Authority::new("own");
    let port = start_tls_proxy(registry.address, &ca, ClientCertificates::Required(&ca)).await;
    pull(port, vec![ca.pem()], Some(ca.identity())).await.unwrap();
    pull(port, vec![ca.pem()], None).await.unwrap_err();

    // A long-running client gets its certificate, or a renewed one, later.
    let options = RegistryOptions { extra_roots: vec![ca.pem()], attempts: 1, ..RegistryOptions::default() };
    let client = RegistryClient::new(options);
    let name = format!("127.0.0.1:{port}/app").parse().unwrap();
    client.resolve(&name, None).await.unwrap_err();
    client.replace_identity(&ca.identity()).unwrap();
    client.resolve(&name, None).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn pulls_from_the_registry_of_another_cluster() {
    let registry = start_registry().await;
    let own = Authority::new("own");
    let other = Authority::new("other");
    let port = start_tls_proxy(registry.address, &other, ClientCertificates::Optional(&other)).await;
    pull(port, vec![own.pem(), other.pem()], Some(own.identity())).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn reports_a_registry_without_tls() {
    // The address is not a loopback address, so the client uses TLS.
    let listener = tokio::net::TcpListener::bind("0.0.0.0:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ =
                tokio::io::AsyncWriteExt::write_all(&mut stream, b"HTTP/1.1 400 Bad Request\r\n\r\n").await;
        }
    });
    let directory = TestDirectory::new();
    let name = format!("0.0.0.0:{port}/app").parse().unwrap();
    let images = Images::open(new_options(&directory)).unwrap();
    let error = images.pull(&name, &amd64(), &PullOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("the registry does not seem to support TLS"), "{error}");
    assert!(error.to_string().ends_with(&format!("set 0.0.0.0:{port} --plain-http")), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn refuses_a_registry_that_its_cluster_has_revoked() {
    let registry = start_registry().await;
    let ca = Authority::new("own");
    let port = start_tls_proxy(registry.address, &ca, ClientCertificates::Optional(&ca)).await;
    let name = format!("127.0.0.1:{port}/app").parse().unwrap();
    for (revoked_id, is_refused) in [("other", false), ("this", true)] {
        let identity = Some(ca.identity());
        let client =
            RegistryClient::new(RegistryOptions { identity, attempts: 1, ..RegistryOptions::default() });
        let revoked =
            Some(RevokedServers { ids: vec![revoked_id.to_owned()], read_id: |_| Some("this".to_owned()) });
        client.update_settings(RegistrySettings { revoked, ..RegistrySettings::default() });
        let error = client.resolve(&name, None).await.err().map(|error| error.to_string());
        assert_eq!(error.is_some(), is_refused, "{error:?}");
        assert!(error.as_ref().is_none_or(|text| text.to_lowercase().contains("revoked")), "{error:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_without_ca_certificates_names_the_package_and_needs_no_restart() {
    const MARK: &str = "WHARF_TEST_WITHOUT_ROOTS";
    // The environment of this process is shared by all tests, so another process runs this test again.
    if std::env::var_os(MARK).is_none() {
        let directory = tempfile::tempdir().unwrap();
        let mut second_process = std::process::Command::new(std::env::current_exe().unwrap());
        second_process.args([
            "--exact",
            "tls::a_machine_without_ca_certificates_names_the_package_and_needs_no_restart",
        ]);
        second_process
            .env(MARK, "1")
            .env("SSL_CERT_FILE", directory.path().join("roots.pem"))
            .env_remove("SSL_CERT_DIR");
        let output = tokio::task::spawn_blocking(move || second_process.output().unwrap()).await.unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.contains("1 passed"), "{text}");
        return;
    }
    let registry = start_registry().await;
    let ca = Authority::new("public");
    let port = start_tls_proxy(registry.address, &ca, ClientCertificates::None).await;
    let name = format!("127.0.0.1:{port}/app").parse().unwrap();
    let client = RegistryClient::new(RegistryOptions::default());
    let error = client.resolve(&name, /* credentials */ None).await.unwrap_err();
    assert!(matches!(error, RegistryError::Tls { .. }), "{error}");
    assert!(error.to_string().ends_with("install the package ca-certificates"), "{error}");
    std::fs::write(std::env::var_os("SSL_CERT_FILE").unwrap(), ca.pem()).unwrap();
    client.resolve(&name, /* credentials */ None).await.unwrap();

    // A server of a given CA needs none of the machine's. So the client has not read them before they vanish.
    let own = Authority::new("own");
    let port = start_tls_proxy(registry.address, &own, ClientCertificates::None).await;
    let own_name = format!("127.0.0.1:{port}/app").parse().unwrap();
    let options = RegistryOptions { extra_roots: vec![own.pem()], ..RegistryOptions::default() };
    let client = RegistryClient::new(options);
    client.resolve(&own_name, /* credentials */ None).await.unwrap();
    std::fs::write(std::env::var_os("SSL_CERT_FILE").unwrap(), "").unwrap();
    let error = client.resolve(&name, /* credentials */ None).await.unwrap_err();
    assert!(matches!(error, RegistryError::Tls { .. }), "{error}");
}
