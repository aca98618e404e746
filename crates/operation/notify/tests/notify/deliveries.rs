//! Deliveries to stand-ins that refuse what the services refuse, and the delays after failures.

use crate::formats::{NOW, create_message};
use serde_json::{Value, json};
use std::{sync::Mutex, time::Duration};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use wharf_model::{Message, MessageKind};
use wharf_notify::{
    Delivered, DeliveryState, Endpoint, Failure, FailureKind, HttpClient, Request, Response, RetryDelays,
    Transport, send_mail,
};

/// Answers a request with this body. It can add to the log of its server.
type Answer = fn(&Request, &Value, &mut Vec<String>) -> (u16, Value);

struct Server {
    answer: Answer,
    log: Mutex<Vec<String>>,
}

impl Server {
    fn new(answer: Answer) -> Self {
        Server { answer, log: Mutex::default() }
    }

    fn read_log(&self) -> String {
        self.log.lock().unwrap().join(" ")
    }

    async fn deliver(
        &self,
        url: &str,
        state: &mut DeliveryState,
        message: &Message,
    ) -> Result<Delivered, Failure> {
        match Endpoint::parse(url).unwrap().transport {
            Transport::Http(hook) => hook.deliver(self, state, message, "c1", NOW).await,
            Transport::Matrix(matrix) => matrix.deliver(self, state, message, "c1", NOW).await,
            Transport::Smtp(_) => panic!("{url} is for mail"),
        }
    }

    async fn deliver_once(&self, url: &str) -> Result<Delivered, Failure> {
        self.deliver(url, &mut DeliveryState::default(), &create_message()).await
    }
}

impl HttpClient for Server {
    async fn send(&self, request: Request) -> Result<Response, Failure> {
        let body = serde_json::from_str(&request.body).unwrap_or_default();
        let (status, body) = (self.answer)(&request, &body, &mut self.log.lock().unwrap());
        Ok(Response { status, retry_after: None, body: body.to_string().into_bytes() })
    }
}

fn answer_as_telegram(_: &Request, body: &Value, log: &mut Vec<String>) -> (u16, Value) {
    let chat = body["chat_id"].to_string().replace('"', "");
    match chat.as_str() {
        "kicked" => return (403, json!({"ok": false, "description": "Forbidden: bot was kicked"})),
        "unknown" => return (400, json!({"ok": false, "description": "Bad Request: chat not found"})),
        "group" => return (400, json!({"ok": false, "parameters": {"migrate_to_chat_id": -1001}})),
        "busy" if !log.contains(&"refused".to_owned()) => {
            log.push("refused".to_owned());
            return (429, json!({"ok": false, "parameters": {"retry_after": 5}}));
        }
        _ => log.push(chat),
    }
    (200, json!({"ok": true}))
}

#[tokio::test]
async fn a_dead_chat_does_not_stop_the_others() {
    let server = Server::new(answer_as_telegram);
    let mut state = DeliveryState::default();
    let url = "telegram://1:a@telegram?chats=a,kicked,busy,unknown,group";
    let failure = server.deliver(url, &mut state, &create_message()).await.unwrap_err();
    assert_eq!((failure.kind, failure.retry_after), (FailureKind::Temporary, Some(Duration::from_secs(5))));
    for number in [7, 8] {
        let delivered = server.deliver(url, &mut state, &Message { number, ..create_message() }).await;
        assert!(
            matches!(&delivered, Ok(Delivered::Partly(reason)) if reason.starts_with("chat 4 of 5")),
            "{delivered:?}"
        );
    }
    assert_eq!(server.read_log(), "a refused -1001 busy a busy -1001");

    // A test needs all chats, and any message needs one.
    let test = Message { kind: MessageKind::Test, ..create_message() };
    let failure =
        server.deliver("telegram://1:a@telegram?chats=a,kicked", &mut state, &test).await.unwrap_err();
    assert!(
        failure.reason.starts_with("chat 2 of 2") && failure.reason.contains("add it again"),
        "{failure:?}"
    );
    let failure = server.deliver_once("telegram://1:a@telegram?chats=kicked").await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Permanent);
}

#[tokio::test]
async fn ntfy_gets_a_message_without_its_mail_at_the_limit_of_mails() {
    let server = Server::new(|_, body, _| match (body["email"].is_string(), body["topic"] == "busy") {
        (_, true) => (429, json!({"code": 42901})),
        (true, _) => (429, json!({"code": 42902})),
        (false, _) => (200, json!({})),
    });
    assert_eq!(server.deliver_once("ntfy://a/ops?email=a@example.org").await, Ok(Delivered::Completely));
    assert!(server.deliver_once("ntfy://a/busy?email=a@example.org").await.is_err());
}

/// Only the token of the last login is valid. The user is in the rooms `!a:b` and `!c`, and may join
/// `#ops:b`.
fn answer_as_matrix(request: &Request, body: &Value, log: &mut Vec<String>) -> (u16, Value) {
    let token = log.iter().filter(|line| *line == "login").count();
    let has_token = request.headers.contains(&("authorization".to_owned(), format!("Bearer t{token}")));
    let path: Vec<&str> =
        request.url.path().strip_prefix("/_matrix/client/v3/").unwrap().split('/').collect();
    let (line, answer) = match (request.method.as_str(), path.as_slice()) {
        ("POST", ["login"]) if body["identifier"]["user"] == "ann" && body["password"] == "p@ss" => {
            ("login".to_owned(), json!({"access_token": format!("t{}", token + 1)}))
        }
        ("POST", ["login"]) => return (403, json!({"errcode": "M_FORBIDDEN"})),
        _ if !has_token => return (401, json!({"errcode": "M_UNKNOWN_TOKEN"})),
        ("GET", ["joined_rooms"]) => return (200, json!({"joined_rooms": ["!a:b", "!c"]})),
        ("POST", ["join", "%23ops:b"]) => ("join".to_owned(), json!({"room_id": "!ops:b"})),
        ("PUT", ["rooms", room @ ("!a:b" | "!c" | "!ops:b"), "send", "m.room.message", transaction]) => {
            assert_eq!((&body["msgtype"], &body["m.mentions"]), (&json!("m.text"), &json!({})));
            (format!("{room}/{transaction}"), json!({"event_id": "$1"}))
        }
        _ => return (403, json!({"errcode": "M_FORBIDDEN"})),
    };
    log.push(line);
    (200, answer)
}

#[tokio::test]
async fn matrix_logs_in_and_joins_only_when_it_must() {
    let server = Server::new(answer_as_matrix);
    let mut state = DeliveryState::default();
    assert_eq!(server.deliver_once("matrix://:t0@matrix.example").await, Ok(Delivered::Completely));
    assert_eq!(server.read_log(), "!a:b/c1-7 !c/c1-7");
    server.log.lock().unwrap().clear();

    let url = "matrix://ann:p%40ss@matrix.example/?rooms=ops:b,!left:b";
    for number in [1, 2, 3] {
        let delivered = server.deliver(url, &mut state, &Message { number, ..create_message() }).await;
        assert!(
            matches!(&delivered, Ok(Delivered::Partly(reason)) if reason.starts_with("room 2 of 2")),
            "{delivered:?}"
        );
        // Another login ends the session.
        server.log.lock().unwrap().extend((number == 2).then(|| "login".to_owned()));
    }
    assert_eq!(server.read_log(), "login join !ops:b/c1-1 !ops:b/c1-2 login login !ops:b/c1-3");
    for url in ["matrix://ann:wrong@matrix.example", "matrix://:wrong@matrix.example"] {
        let failure = server.deliver_once(url).await.unwrap_err();
        assert!(
            failure.kind == FailureKind::Permanent && failure.reason.contains("token or password"),
            "{failure:?}"
        );
    }
    let website = Server::new(|_, _, _| (200, json!("a page")));
    assert!(website.deliver_once("matrix://:t0@example.org/?rooms=!c").await.is_err());
}

#[tokio::test]
async fn refusals_are_repeated_less_often_than_outages() {
    let server = Server::new(|request, _, _| (request.url.path()[1..].parse().unwrap(), Value::Null));
    let mut delays = RetryDelays::default();
    for (status, longest) in [(503, 30), (404, 3600)] {
        let failure = server.deliver_once(&format!("generic://a/{status}")).await.unwrap_err();
        let seconds: Vec<u64> = (0..20).map(|_| delays.choose(&failure, Duration::ZERO).as_secs()).collect();
        assert_eq!((seconds[0], seconds[19]), (1, longest));
        assert_eq!(delays.choose(&failure, Duration::from_secs(20)).as_secs(), 20);
    }
}

#[tokio::test]
async fn a_mail_server_is_greeted_with_the_name_of_the_machine_on_request() {
    let endpoint = Endpoint::parse("smtp://mail.example/?from=a@b&to=c@d&clienthost=auto").unwrap();
    let Transport::Smtp(mail) = &endpoint.transport else { panic!("no mail") };
    let (client, mut server) = tokio::io::duplex(1024);
    server.write_all(b"220 mail\r\n550 not you\r\n").await.unwrap();
    let provider = rustls::crypto::ring::default_provider();
    let tls =
        rustls::ClientConfig::builder_with_provider(provider.into()).with_safe_default_protocol_versions();
    let tls = tls.unwrap().with_root_certificates(rustls::RootCertStore::empty()).with_no_client_auth();
    let failure = send_mail(client, tls, mail, &create_message(), "c1").await.unwrap_err();
    assert_eq!(failure.kind, FailureKind::Permanent);
    let greeting = BufReader::new(server).lines().next_line().await.unwrap().unwrap();
    let name = std::process::Command::new("uname").arg("-n").output().unwrap().stdout;
    assert_eq!(greeting, format!("EHLO {}", String::from_utf8(name).unwrap().trim()));
}
