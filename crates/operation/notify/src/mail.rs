//! Parses the `smtp://` URL of a notification target, and formats its mails. Mails are plain text, encoded as
//! ASCII, which every server accepts.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use url::{Host, Url};

use crate::options::{Options, read_login};
use wharf_model::Message;

/// Largest number of recipients.
const MAX_RECIPIENTS: usize = 50;
/// Port at which servers expect TLS from the first byte.
const TLS_PORT: u16 = 465;
/// Largest number of bytes in one "encoded word" (RFC 2047) of a header. It keeps lines below 77 characters.
const WORD_BYTES: usize = 39;
/// Largest number of characters in a line of the body, before a soft line break.
const LINE_CHARS: usize = 75;

/// Settings of a notification target that receives mails.
pub struct Mail {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) encryption: Encryption,
    /// User and password.
    pub(crate) login: Option<(String, String)>,
    /// Name with which the client greets the server; `None` for the name of the machine.
    pub(crate) client_host: Option<String>,
    pub(crate) from: String,
    from_name: String,
    pub(crate) to: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encryption {
    /// TLS from the first byte.
    Implicit,
    /// STARTTLS. Sending fails if the server does not offer it.
    Required,
    /// STARTTLS if the server offers it.
    Offered,
    None,
}

impl Mail {
    pub(crate) fn parse(url: &Url, mut options: Options) -> Result<Self> {
        const FORM: &str = "write smtp://USER:PASSWORD@HOST:PORT/?from=ADDRESS&to=ADDRESS";
        let host = url.host_str().and_then(|host| Host::parse(host).ok()).context(FORM)?.to_string();
        let port = url.port().unwrap_or(25);
        let from = parse_address(&options.take(&["fromaddress", "from"]).context(FORM)?)?;
        let to = options.take_list(&["toaddresses", "to"]);
        ensure!(!to.is_empty(), "{FORM}");
        ensure!(to.len() <= MAX_RECIPIENTS, "it has more than {MAX_RECIPIENTS} recipients");
        let login = match options.take(&["auth"]).unwrap_or_default().to_lowercase().as_str() {
            "none" => None,
            "" | "unknown" | "plain" | "login" => Some(read_login(url)).filter(|(user, _)| !user.is_empty()),
            _ => bail!("the option auth must be plain, login or none"),
        };
        let encryption = take_encryption(&mut options, port, login.is_some())?;
        let client_host = options.take(&["clienthost"]).unwrap_or_else(|| "localhost".to_owned());
        ensure!(
            client_host.bytes().all(|byte| byte.is_ascii_graphic()),
            "the option clienthost must be a host name"
        );
        let client_host = Some(client_host).filter(|name| name != "auto");
        let from_name = options.take(&["fromname"]).unwrap_or_else(|| "Wharf".to_owned());
        options.finish(&["usehtml", "timeout"])?;
        let to = to.iter().map(|address| parse_address(address)).collect::<Result<_>>()?;
        Ok(Mail { host, port, encryption, login, client_host, from, from_name, to })
    }

    /// Returns the mail for a message. Each line ends with CR LF, and none begins with a dot.
    #[must_use]
    pub fn format(&self, message: &Message, cluster: &str) -> String {
        let date = httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(message.at.0));
        let is_plain_name = self.from_name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b' ');
        let name = if is_plain_name { self.from_name.clone() } else { encode_words(&self.from_name) };
        let title = &message.title;
        // `=?` would begin an encoded word, so a title that contains it must be encoded itself.
        let is_plain_title = title.bytes().all(|byte| (b' '..=b'~').contains(&byte)) && !title.contains("=?");
        let domain = self.from.rsplit('@').next().unwrap_or_default();
        let headers = [
            format!("From: {name} <{}>", self.from),
            format!("To: {}", self.to.join(",\r\n ")),
            format!("Subject: {}", if is_plain_title { title.clone() } else { encode_words(title) }),
            format!("Date: {}", date.replace("GMT", "+0000")),
            // A repeated mail has the same id, so that mail programs show it once.
            format!("Message-ID: <{cluster}-{}@{domain}>", message.number),
            "Auto-Submitted: auto-generated".to_owned(),
            "MIME-Version: 1.0".to_owned(),
            "Content-Type: text/plain; charset=utf-8".to_owned(),
            "Content-Transfer-Encoding: quoted-printable".to_owned(),
            String::new(),
        ];
        headers.into_iter().chain(message.text.lines().map(encode_line)).map(|line| line + "\r\n").collect()
    }
}

/// Chooses the encryption from the port and from the options that concern it. With a login, encryption is
/// mandatory, so that the password is never sent in clear text.
///
/// `encryption=none` does not turn STARTTLS off; only `usestarttls=no` does.
fn take_encryption(options: &mut Options, port: u16, has_login: bool) -> Result<Encryption> {
    let uses_starttls = options.take_flag(&["usestarttls", "starttls"], /* default */ true)?;
    let needs_tls = options.take_flag(&["requirestarttls"], /* default */ false)? || has_login;
    Ok(match options.take(&["encryption"]).unwrap_or_default().to_lowercase().as_str() {
        "implicittls" => Encryption::Implicit,
        "" | "auto" if port == TLS_PORT => Encryption::Implicit,
        "explicittls" => Encryption::Required,
        "" | "auto" | "none" => match (uses_starttls, needs_tls) {
            (true, true) => Encryption::Required,
            (true, false) => Encryption::Offered,
            (false, true) => bail!("a password or requirestarttls needs encryption; remove usestarttls=no"),
            (false, false) => Encryption::None,
        },
        _ => bail!("the option encryption must be auto, explicittls, implicittls or none"),
    })
}

/// Accepts only a bare `name@domain`, which is safe to insert into SMTP commands and headers.
fn parse_address(text: &str) -> Result<String> {
    // Decoding the query has turned each + into a space, so this restores it.
    let address = text.trim().replace(' ', "+");
    let is_plain = |part: &str| {
        !part.is_empty()
            && part.bytes().all(|byte| byte.is_ascii_graphic() && !b"<>()[]\\,;:@\"".contains(&byte))
    };
    let is_valid = address.split_once('@').is_some_and(|(name, domain)| is_plain(name) && is_plain(domain));
    ensure!(
        is_valid && address.len() <= 254,
        "write each address as name@example.org, and the sender's name as fromname"
    );
    Ok(address)
}

/// Encodes the text of a header as in RFC 2047: a sequence of Base64 "words" of the form `=?utf-8?B?...?=`,
/// one in each line. A UTF-8 character is never split between words.
fn encode_words(text: &str) -> String {
    let mut words = vec![String::new()];
    for letter in text.chars() {
        match words.last_mut().filter(|word| word.len() + letter.len_utf8() <= WORD_BYTES) {
            Some(word) => word.push(letter),
            None => words.push(letter.to_string()),
        }
    }
    words
        .iter()
        .map(|word| format!("=?utf-8?B?{}?=", STANDARD.encode(word)))
        .collect::<Vec<_>>()
        .join("\r\n ")
}

/// Encodes a line as quoted-printable.
fn encode_line(line: &str) -> String {
    let mut encoded = String::new();
    let mut column = 0;
    for byte in line.trim_end().bytes() {
        // The next byte may need three characters (`=XX`). A line that ends with `=` is continued.
        if column + 3 > LINE_CHARS {
            encoded.push_str("=\r\n");
            column = 0;
        }
        // A dot at the start of a line is encoded, because SMTP gives it a special meaning.
        let is_plain = (b' '..=b'~').contains(&byte) && byte != b'=' && (byte != b'.' || column > 0);
        let piece = if is_plain { char::from(byte).to_string() } else { format!("={byte:02X}") };
        column += piece.len();
        encoded.push_str(&piece);
    }
    encoded
}
