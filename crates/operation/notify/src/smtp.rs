//! Minimal SMTP client that sends one mail. The caller opens the connection and sets the timeout.
//!
//! The commands are `EHLO`, optionally `STARTTLS` and `AUTH`, `MAIL FROM`, `RCPT TO` for each recipient,
//! `DATA` and `QUIT`. The first digit of a reply means success (2), "continue" (3), a temporary failure (4)
//! or a permanent failure (5).
//!
//! The crate `lettre` (0.11) does not fit. A controller may only use the connection that it has checked
//! against the permits of the target's owner. On such a connection, `lettre` has no TLS from the first byte,
//! and its `STARTTLS` cannot use our TLS configuration. It also skips a refused recipient only on its own
//! connections.

use std::sync::Arc;

use base64::{Engine, engine::general_purpose::STANDARD};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio_rustls::TlsConnector;

use crate::{
    Failure, FailureKind,
    mail::{Encryption, Mail},
};
use wharf_model::{Message, MessageKind};

/// Largest size of a server's reply in bytes.
const MAX_REPLY_BYTES: u64 = 16 << 10;

/// Reply code that accepts a login.
const AUTH_SUCCEEDED: u16 = 235;
/// Reply code that asks for the next step of a login.
const AUTH_CONTINUE: u16 = 334;

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

struct Session(BufReader<Box<dyn Stream>>);

struct Reply {
    code: u16,
    /// Lines without their code.
    lines: Vec<String>,
}

/// Sends a message as a mail. `cluster` is the id of the cluster.
///
/// # Errors
/// When the server does not accept the mail. The permanent refusal of a recipient is not an error if another
/// recipient is accepted, unless the message is a test message.
pub async fn send_mail(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    tls: ClientConfig,
    mail: &Mail,
    message: &Message,
    cluster: &str,
) -> Result<(), Failure> {
    let session = Session(BufReader::new(Box::new(stream)));
    let mut session = session.open(TlsConnector::from(Arc::new(tls)), mail).await?;
    session.send_command(&format!("MAIL FROM:<{}>", mail.from)).await?.check(2, "the sender")?;
    let mut refusals = Vec::new();
    for (number, address) in (1..).zip(&mail.to) {
        let reply = session.send_command(&format!("RCPT TO:<{address}>")).await?;
        match reply.check(2, &format!("recipient {number}")) {
            // An address that no longer exists must not block the mail for the other recipients.
            Err(failure) if reply.code >= 500 && message.kind != MessageKind::Test => refusals.push(failure),
            result => result?,
        }
    }
    let are_all_refused = refusals.len() == mail.to.len();
    if are_all_refused {
        return refusals.pop().map_or(Ok(()), Err);
    }
    session.send_command("DATA").await?.check(3, "the mail")?;
    // A line with a single dot ends the mail.
    let reply = session.send_command(&format!("{}.", mail.format(message, cluster))).await?;
    if let Err(mut failure) = reply.check(2, "the mail") {
        // The server has accepted sender and recipients, so it refuses only this mail's content.
        if failure.kind == FailureKind::Permanent {
            failure.kind = FailureKind::Content;
        }
        return Err(failure);
    }
    // The server has accepted the mail, so a failure of `QUIT` does not matter.
    let _ = session.write("QUIT").await;
    Ok(())
}

impl Session {
    /// Greets the server, encrypts the connection, and logs in.
    async fn open(mut self, tls: TlsConnector, mail: &Mail) -> Result<Session, Failure> {
        if mail.encryption == Encryption::Implicit {
            self = self.encrypt(&tls, mail).await?;
        }
        self.read().await?.check(2, "the connection")?;
        let mut extensions = self.greet(mail).await?;
        let is_offered = extensions.iter().any(|line| line == "STARTTLS");
        match (mail.encryption, is_offered) {
            (Encryption::Required | Encryption::Offered, true) => {
                self.send_command("STARTTLS").await?.check(2, "STARTTLS")?;
                self = self.encrypt(&tls, mail).await?;
                extensions = self.greet(mail).await?;
            }
            (Encryption::Required, false) => {
                return Err(Failure::new(
                    "the mail server offers no encryption (STARTTLS); try port 587 or 465",
                ));
            }
            _ => {}
        }
        if let Some((user, password)) = &mail.login {
            self.log_in(&extensions, user, password).await?;
        }
        Ok(self)
    }

    /// Sends `EHLO`, and returns the server's extensions in uppercase. They follow the first line of the
    /// reply.
    async fn greet(&mut self, mail: &Mail) -> Result<Vec<String>, Failure> {
        let name = mail.client_host.clone().unwrap_or_else(read_machine_name);
        let reply = self.send_command(&format!("EHLO {name}")).await?;
        reply.check(2, "the option clienthost")?;
        Ok(reply.lines.iter().skip(1).map(|line| line.to_uppercase()).collect())
    }

    /// Starts TLS. Buffered input is discarded, because an attacker could have injected it before the
    /// encryption.
    async fn encrypt(self, tls: &TlsConnector, mail: &Mail) -> Result<Session, Failure> {
        let name =
            ServerName::try_from(mail.host.trim_matches(['[', ']']).to_owned()).map_err(Failure::new)?;
        let stream = tls.connect(name, self.0.into_inner()).await;
        let stream =
            stream.map_err(|error| Failure::new(format!("TLS with the mail server fails: {error}")))?;
        Ok(Session(BufReader::new(Box::new(stream))))
    }

    async fn log_in(&mut self, extensions: &[String], user: &str, password: &str) -> Result<(), Failure> {
        // Servers write `AUTH PLAIN LOGIN` or `AUTH=PLAIN LOGIN`.
        let methods = extensions.iter().filter_map(|line| line.strip_prefix("AUTH"));
        let methods: Vec<&str> = methods.flat_map(|list| list.split([' ', '='])).collect();
        let steps = if methods.contains(&"PLAIN") {
            vec![format!("AUTH PLAIN {}", STANDARD.encode(format!("\0{user}\0{password}")))]
        } else if methods.contains(&"LOGIN") {
            vec!["AUTH LOGIN".to_owned(), STANDARD.encode(user), STANDARD.encode(password)]
        } else {
            return Err(Failure::new(
                "the mail server offers no login with a password; remove the user from the URL",
            ));
        };
        for (number, step) in (1..).zip(&steps) {
            let code = self.send_command(step).await?.code;
            let expected_code = if number == steps.len() { AUTH_SUCCEEDED } else { AUTH_CONTINUE };
            // The error omits the text of the reply, which could repeat the password.
            if code != expected_code {
                return Err(describe_refusal(code, &format!("the user or the password ({code})")));
            }
        }
        Ok(())
    }

    async fn send_command(&mut self, line: &str) -> Result<Reply, Failure> {
        self.write(line).await.map_err(|error| describe_io_error(&error))?;
        self.read().await
    }

    async fn write(&mut self, line: &str) -> std::io::Result<()> {
        self.0.write_all(format!("{line}\r\n").as_bytes()).await?;
        self.0.flush().await
    }

    async fn read(&mut self) -> Result<Reply, Failure> {
        let mut limited = (&mut self.0).take(MAX_REPLY_BYTES);
        let mut lines = Vec::new();
        loop {
            let mut bytes = Vec::new();
            limited.read_until(b'\n', &mut bytes).await.map_err(|error| describe_io_error(&error))?;
            let line = String::from_utf8_lossy(&bytes);
            let is_complete = line.ends_with('\n');
            let code = if is_complete { line.get(..3).and_then(|code| code.parse().ok()) } else { None };
            let Some(code) = code else {
                return Err(Failure::new(
                    "the server ends the connection, or is no mail server; check the port",
                ));
            };
            lines.push(line.get(4..).unwrap_or_default().trim().to_owned());
            // A hyphen after the code, as in `250-SIZE`, means that more lines follow.
            if bytes.get(3) != Some(&b'-') {
                return Ok(Reply { code, lines });
            }
        }
    }
}

impl Reply {
    /// Fails unless the first digit of the code is `expected`. `subject` names what the server has refused.
    /// The error omits mail addresses, because they are part of the target's secret URL.
    fn check(&self, expected: u16, subject: &str) -> Result<(), Failure> {
        if self.code / 100 == expected {
            return Ok(());
        }
        let words = self.lines.iter().flat_map(|line| line.split(' ')).filter(|word| !word.contains('@'));
        let text = words.collect::<Vec<_>>().join(" ");
        Err(describe_refusal(self.code, &format!("{subject}: {} {text}", self.code)))
    }
}

fn describe_refusal(code: u16, subject: &str) -> Failure {
    let kind = if code >= 500 { FailureKind::Permanent } else { FailureKind::Temporary };
    Failure { kind, ..Failure::new(format!("the mail server refuses {subject}")) }
}

/// Returns the name of this machine, or `localhost` if it has none that a greeting can contain.
fn read_machine_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let is_usable = |name: &&str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
    Some(name.trim()).filter(is_usable).unwrap_or("localhost").to_owned()
}

fn describe_io_error(error: &std::io::Error) -> Failure {
    Failure::new(format!("the connection to the mail server breaks: {error}"))
}
