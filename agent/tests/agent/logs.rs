//! Tests of the logs of real containers, as controllers request them.

use std::io::{Read, Write};
use std::net::TcpListener;
use std::sync::Arc;

use rustls::pki_types::PrivateKeyDer;
use rustls::server::WebPkiClientVerifier;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use wharf_agent::worker::Worker;
use wharf_model::TaskState;
use wharf_proto::v1::stream_data::Data;
use wharf_proto::v1::{AssignedTask, LogConfig, LogsRequest, TaskLogs};

use crate::support::real_node::{Node, script_task};
use crate::support::{in_own_network, wait_until};

/// Requests a task's log. Returns its lines once the log has ended; a long line is replaced by its length.
fn request_log(worker: &Arc<Worker>, options: LogsRequest) -> JoinHandle<Vec<String>> {
    let worker = worker.clone();
    let request = TaskLogs { task: "1".into(), options: Some(options) };
    let (sender, mut lines) = mpsc::channel(4);
    tokio::spawn(async move {
        wharf_agent::logs::send_task_log(&worker, "node-1", request, &sender).await;
    });
    tokio::spawn(async move {
        let mut all = Vec::new();
        while let Some(message) = lines.recv().await {
            all.push(match message.data {
                Some(Data::Log(log)) if log.line.len() > 100 => log.line.len().to_string(),
                Some(Data::Log(log)) => String::from_utf8_lossy(&log.line).into_owned(),
                other => format!("{other:?}"),
            });
        }
        all
    })
}

#[test]
fn readers_of_a_removed_tasks_log_get_its_last_lines() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let script_text = "trap 'echo got it; echo bye; exit' TERM; echo ready; while :; do sleep 0.02; done";
        // The order of events varies, so the test is repeated.
        for _ in 0..3 {
            agent.assign(vec![script_task(1, script_text)]).await;
            agent.wait_for_state(1, TaskState::Running).await;
            wait_until("its first line", || !agent.output(1).is_empty()).await;
            let follow = LogsRequest { follow: true, ..LogsRequest::default() };
            let reader_before_removal = request_log(&agent.worker, follow);
            agent.assign(Vec::new()).await;
            // A request while the task is being removed succeeds, too.
            let reader_during_removal =
                request_log(&agent.worker, LogsRequest { follow: true, ..LogsRequest::default() });
            assert_eq!(reader_before_removal.await.unwrap(), ["ready", "got it", "bye"]);
            assert_eq!(reader_during_removal.await.unwrap(), ["ready", "got it", "bye"]);
            agent.wait_until_no_tasks().await;
        }
        agent.remove_all(&node).await;
    });
}

#[test]
fn a_long_line_stays_one_line_in_every_format() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let line = |length: u32| format!("head -c {length} /dev/zero | tr '\\0' x; echo; ");
        let script_text = format!("{}echo short; {}echo end", line(20_000), line(1_000_000));
        for driver in ["local", "json-file"] {
            let mut task = script_task(1, &script_text);
            task.container.as_mut().unwrap().logging =
                Some(LogConfig { driver: Some(driver.into()), max_size: 10 << 20, ..LogConfig::default() });
            agent.assign(vec![task]).await;
            agent.wait_for_state(1, TaskState::Complete).await;
            let all = request_log(&agent.worker, LogsRequest::default()).await.unwrap();
            assert_eq!(all, ["20000", "short", "1000000", "end"], "{driver}");
            let last = request_log(&agent.worker, LogsRequest { tail: Some(2), ..LogsRequest::default() });
            assert_eq!(last.await.unwrap(), ["1000000", "end"], "{driver}");
            agent.assign(Vec::new()).await;
            agent.wait_until_no_tasks().await;
        }
        agent.remove_all(&node).await;
    });
}

/// Creates a task that writes two lines to this log driver.
fn task_with_log_driver(driver: &str, options: &[(&str, String)]) -> AssignedTask {
    let options = options.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
    let mut task = script_task(1, "echo one; echo two >&2");
    task.container.as_mut().unwrap().logging =
        Some(LogConfig { driver: Some(driver.into()), max_size: 10 << 20, options, ..LogConfig::default() });
    task
}

#[test]
fn lines_reach_a_graylog_server() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("tcp://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            let mut bytes = Vec::new();
            stream.read_to_end(&mut bytes).unwrap();
            let messages = bytes.split(|byte| *byte == 0).filter(|message| !message.is_empty());
            let messages = messages.map(|message| serde_json::from_slice::<Value>(message).unwrap());
            let format_message = |message: Value| {
                // The name ends with the task's id.
                let (name, _) = message["_container_name"].as_str().unwrap().rsplit_once('.').unwrap();
                format!("{name:?} {} {}", message["level"], message["short_message"])
            };
            messages.map(format_message).collect::<Vec<_>>()
        });
        agent.assign(vec![task_with_log_driver("gelf", &[("gelf-address", address.clone())])]).await;
        agent.wait_for_state(1, TaskState::Complete).await;
        let mut lines = server.join().unwrap();
        lines.sort();
        // Level 3 (error) stands for standard error, and level 6 (informational) for standard output.
        assert_eq!(lines, ["\"shop_web.1\" 3 \"two\"", "\"shop_web.1\" 6 \"one\""]);
        let lines = request_log(&agent.worker, LogsRequest::default()).await.unwrap();
        assert!(lines[0].contains("read it where the log driver gelf sends it"), "{lines:?}");

        // The server no longer listens.
        agent.assign(Vec::new()).await;
        agent.wait_until_no_tasks().await;
        agent.assign(vec![task_with_log_driver("gelf", &[("gelf-address", address.clone())])]).await;
        let status = agent.wait_for_state(1, TaskState::Failed).await;
        assert!(status.message.contains(&format!("cannot connect to {address}")), "{}", status.message);
        agent.remove_all(&node).await;
    });
}

#[test]
fn lines_are_sent_to_loki_and_stored_on_the_node() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/loki/api/v1/push", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let mut lines = Vec::new();
            while lines.len() < 2 {
                let (mut stream, _) = listener.accept().unwrap();
                let mut request = Vec::new();
                let body = loop {
                    let mut buffer = [0; 4096];
                    let count = stream.read(&mut buffer).unwrap();
                    assert!(count > 0, "the request is incomplete");
                    request.extend_from_slice(&buffer[..count]);
                    let text = String::from_utf8_lossy(&request);
                    let body = text.split_once("\r\n\r\n").map(|(_, body)| body);
                    if let Some(body) = body.and_then(|body| serde_json::from_str::<Value>(body).ok()) {
                        break body;
                    }
                };
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
                for stream in body["streams"].as_array().unwrap() {
                    let labels = &stream["stream"];
                    assert_eq!(
                        (&labels["compose_project"], &labels["job"]),
                        (&"shop".into(), &"web.1".into())
                    );
                    let values = stream["values"].as_array().unwrap().iter();
                    lines.extend(values.map(|value| format!("{} {}", labels["source"], value[1])));
                }
            }
            lines.sort();
            lines
        });
        let options = [("loki-url", url), ("loki-external-labels", "job=web.1".to_owned())];
        agent.assign(vec![task_with_log_driver("loki", &options)]).await;
        agent.wait_for_state(1, TaskState::Complete).await;
        assert_eq!(server.join().unwrap(), ["\"stderr\" \"two\"", "\"stdout\" \"one\""]);
        let mut lines = request_log(&agent.worker, LogsRequest::default()).await.unwrap();
        lines.sort();
        assert_eq!(lines, ["one", "two"]);
        agent.remove_all(&node).await;
    });
}

/// Creates a self-signed certificate for `name`, and writes it and its key to `NAME.pem` and `NAME.key` in
/// `dir`. With `is_authority`, it is like one of `openssl req -x509`.
fn create_certificate(
    dir: &std::path::Path,
    name: &str,
    is_authority: bool,
) -> (rcgen::Certificate, rcgen::KeyPair) {
    let mut parameters = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    if is_authority {
        parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    }
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = parameters.self_signed(&key).unwrap();
    std::fs::write(dir.join(format!("{name}.pem")), certificate.pem()).unwrap();
    std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem()).unwrap();
    (certificate, key)
}

#[test]
fn lines_reach_a_syslog_server_with_tls() {
    in_own_network(|| async {
        let node = Node::new().await;
        let mut agent = node.start_agent().await;
        let dir = tempfile::tempdir().unwrap();
        let (certificate, key) = create_certificate(dir.path(), "127.0.0.1", true);
        let mut clients = rustls::RootCertStore::empty();
        clients.add(create_certificate(dir.path(), "client", false).0.der().clone()).unwrap();
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(clients.into(), provider.clone());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_client_cert_verifier(clients.build().unwrap())
            .with_single_cert(
                vec![certificate.der().clone()],
                PrivateKeyDer::Pkcs8(key.serialize_der().into()),
            );
        let config = Arc::new(config.unwrap());
        let path = |name: &str| dir.path().join(name).display().to_string();
        let trusted = ("syslog-tls-ca-cert", path("127.0.0.1.pem"));
        let skip_verify = |value: &str| ("syslog-tls-skip-verify", value.to_owned());
        let cases = [
            ("127.0.0.1", trusted.clone(), true),
            ("127.0.0.2", skip_verify("true"), true),
            // The certificate is for another address.
            ("127.0.0.2", trusted, false),
            ("127.0.0.1", skip_verify("false"), false),
            ("127.0.0.1", ("syslog-tls-ca-cert", path("client.pem")), false),
        ];
        for (host, trust, is_accepted) in cases {
            // The default port is free, because the test has its own network.
            let listener = TcpListener::bind((host, 514)).unwrap();
            let session = rustls::ServerConnection::new(config.clone()).unwrap();
            let server = tokio::task::spawn_blocking(move || {
                let mut text = String::new();
                rustls::StreamOwned::new(session, listener.accept()?.0)
                    .read_to_string(&mut text)
                    .map(|_| text)
            });
            let options = [
                ("syslog-address", format!("tcp+tls://{host}")),
                ("syslog-format", "rfc5424".to_owned()),
                ("syslog-tls-cert", path("client.pem")),
                ("syslog-tls-key", path("client.key")),
                trust,
            ];
            agent.assign(vec![task_with_log_driver("syslog", &options)]).await;
            if is_accepted {
                agent.wait_for_state(1, TaskState::Complete).await;
                let text = server.await.unwrap().unwrap();
                assert!(text.contains(" one\n") && text.contains(" two\n"), "{text}");
                for line in text.split_inclusive('\n') {
                    let (length, message) = line.split_once(' ').unwrap();
                    assert_eq!(length.parse(), Ok(message.len()), "{line}");
                }
            } else {
                let message = agent.wait_for_state(1, TaskState::Failed).await.message;
                assert!(message.contains("invalid peer certificate"), "{message}");
                assert!(server.await.unwrap().is_err());
            }
            agent.assign(Vec::new()).await;
            agent.wait_until_no_tasks().await;
        }
        agent.remove_all(&node).await;
    });
}
