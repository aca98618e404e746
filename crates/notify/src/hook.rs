//! Requests to services that use HTTP, and the meaning of their responses. Each format shows the text of users as it is: it can
//! neither mention anybody nor disguise a link.

use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Result, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use ring::hmac;
use serde_json::{Map, Value, json};
use url::Url;

use crate::{Failure, texts::format_time};
use wharf_cluster::{
    ids::Timestamp,
    model::{Message, MessageKind},
};

/// Longest time that a server can make a message wait.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3600);
/// Largest number of characters in a block of a message in Discord, less those around the text.
const DISCORD_CHARS: usize = 4080;

/// Target that uses HTTP.
pub struct Hook {
    pub(crate) format: Format,
    pub(crate) url: Url,
    headers: Vec<(String, String)>,
    /// Fields of the body that the URL has set.
    fields: Map<String, Value>,
}

pub(crate) enum Format {
    Slack,
    Discord,
    /// Each chat can have the number of a thread.
    Telegram {
        chats: Vec<(String, Option<u64>)>,
    },
    Teams,
    Ntfy,
    Webhook(Webhook),
    /// A request without a message.
    Call,
}

pub(crate) struct Webhook {
    pub(crate) method: String,
    pub(crate) is_json: bool,
    pub(crate) title_key: String,
    pub(crate) message_key: String,
    pub(crate) signing_key: Option<Vec<u8>>,
}

/// HTTP request. Its URL and headers are secret.
pub struct Request {
    /// Method.
    pub method: String,
    /// URL.
    pub url: Url,
    /// Names in small letters, and values.
    pub headers: Vec<(String, String)>,
    /// Body.
    pub body: String,
}

impl Hook {
    pub(crate) fn new(format: Format, url: Url) -> Self {
        let content_type = ("content-type".to_owned(), "application/json; charset=utf-8".to_owned());
        let headers = if matches!(format, Format::Call) { Vec::new() } else { vec![content_type] };
        Hook { format, url, headers, fields: Map::new() }
    }

    /// Sets a header, whose name has small letters.
    pub(crate) fn add_header(&mut self, name: &str, value: &str) -> Result<()> {
        let is_name =
            !name.is_empty() && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
        ensure!(
            is_name && value.bytes().all(|b| (b' '..=b'~').contains(&b)),
            "a header has a character that is not allowed"
        );
        self.headers.retain(|(known, _)| known != name);
        self.headers.push((name.to_owned(), value.to_owned()));
        Ok(())
    }

    pub(crate) fn add_field(&mut self, name: &str, value: Option<impl Into<Value>>) {
        self.fields.extend(value.map(|value| (name.to_owned(), value.into())));
    }

    /// Returns the requests that deliver a message. `cluster` is the id of the cluster.
    #[must_use]
    pub fn create_requests(&self, message: &Message, cluster: &str, now: Timestamp) -> Vec<Request> {
        let Message { title, text, kind, .. } = message;
        let bodies = match &self.format {
            Format::Slack => vec![json!({
                "text": escape_markup(&format!("{title}\n{text}")),
                "mrkdwn": false,
                "unfurl_links": false,
                "unfurl_media": false,
            })],
            Format::Discord => vec![write_for_discord(message)],
            Format::Telegram { chats } => {
                // In `pre`, Telegram recognises no names and no links.
                let text = format!("<b>{}</b>\n<pre>{}</pre>", escape_markup(title), escape_markup(text));
                let write = |(chat, thread): &(String, Option<u64>)| {
                    let mut body = json!({"chat_id": chat, "text": text, "parse_mode": "HTML", "disable_web_page_preview": true});
                    if let Some(thread) = thread {
                        body["message_thread_id"] = json!(thread);
                    }
                    body
                };
                chats.iter().map(write).collect()
            }
            Format::Teams => vec![write_for_teams(message)],
            Format::Ntfy => {
                let (priority, tag) = match kind {
                    MessageKind::Critical => (4, "rotating_light"),
                    MessageKind::Warning => (3, "warning"),
                    MessageKind::Resolved | MessageKind::Test => (3, "white_check_mark"),
                    MessageKind::Deployment => (2, "package"),
                };
                vec![json!({"title": title, "message": text, "priority": priority, "tags": [tag]})]
            }
            Format::Webhook(webhook) => {
                return vec![self.create_webhook_request(webhook, message, cluster, now)];
            }
            Format::Call => return vec![self.create_request("GET", String::new())],
        };
        bodies.into_iter().map(|body| self.create_request("POST", self.complete_body(body))).collect()
    }

    fn create_request(&self, method: &str, body: String) -> Request {
        Request { method: method.to_owned(), url: self.url.clone(), headers: self.headers.clone(), body }
    }

    fn complete_body(&self, mut body: Value) -> String {
        if let Some(fields) = body.as_object_mut() {
            fields.extend(self.fields.clone());
        }
        body.to_string()
    }

    /// The headers and the signature are those of Standard Webhooks.
    fn create_webhook_request(
        &self,
        webhook: &Webhook,
        message: &Message,
        cluster: &str,
        now: Timestamp,
    ) -> Request {
        let id = format!("{cluster}-{}", message.number);
        let body = if webhook.is_json {
            let mut body = json!({
                "type": message.kind.to_string(),
                "timestamp": format_time(message.at),
                "cluster": cluster,
                "problems": message.problems,
            });
            body[&webhook.title_key] = json!(message.title);
            body[&webhook.message_key] = json!(message.text);
            self.complete_body(body)
        } else {
            format!("{}\n{}", message.title, message.text)
        };
        let seconds = (now.0 / 1000).to_string();
        let signature = webhook.signing_key.as_ref().map(|key| {
            let tag = hmac::sign(
                &hmac::Key::new(hmac::HMAC_SHA256, key),
                format!("{id}.{seconds}.{body}").as_bytes(),
            );
            ("webhook-signature".to_owned(), format!("v1,{}", STANDARD.encode(tag)))
        });
        let mut request = self.create_request(&webhook.method, body);
        request.headers.extend([("webhook-id".to_owned(), id), ("webhook-timestamp".to_owned(), seconds)]);
        request.headers.extend(signature);
        request
    }
}

/// Escapes the characters that begin markup in Slack, and in Telegram's HTML.
fn escape_markup(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn write_for_discord(message: &Message) -> Value {
    let mut title = String::new();
    for letter in message.title.chars() {
        title.extend("\\*_~`|<>#[]@".contains(letter).then_some('\\'));
        title.push(letter);
    }
    // A block of code has no escapes. An invisible space keeps backticks from ending it.
    let text: String = message.text.replace('`', "`\u{200b}").chars().take(DISCORD_CHARS).collect();
    let colour = match message.kind {
        MessageKind::Critical => 0x00d6_0510,
        MessageKind::Warning => 0x00ff_c441,
        MessageKind::Resolved | MessageKind::Deployment | MessageKind::Test => 0x002e_9e5b,
    };
    json!({
        "content": format!("**{title}**"),
        "embeds": [{"description": format!("```\n{text}\n```"), "color": colour}],
        "allowed_mentions": {"parse": []},
    })
}

/// Unlike a `TextBlock`, a `RichTextBlock` has no Markdown.
fn write_for_teams(message: &Message) -> Value {
    let write_line = |text: &str, weight: &str| json!({"type": "RichTextBlock", "inlines": [{"type": "TextRun", "text": text, "weight": weight}]});
    let lines = message.text.lines().filter(|line| !line.is_empty()).map(|line| write_line(line, "Default"));
    let body: Vec<Value> = std::iter::once(write_line(&message.title, "Bolder")).chain(lines).collect();
    let card = json!({
        "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
        "type": "AdaptiveCard",
        "version": "1.2",
        "body": body,
    });
    let attachment = json!({"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card});
    json!({"type": "message", "attachments": [attachment]})
}

/// Checks that a response confirms a message. `retry_after` is the value of that header. The reason of a failure quotes nothing of the
/// body but Slack's word for an error, because servers repeat URLs there.
///
/// # Errors
/// When the server has not accepted the message.
pub fn check_response(
    hook: &Hook,
    status: u16,
    retry_after: Option<&str>,
    body: &[u8],
    now: Timestamp,
) -> Result<(), Failure> {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let advice = match status {
        // Slack's API reports errors with the status 200.
        200..=299 if matches!(hook.format, Format::Slack) && body["ok"] == false => {
            let is_word = |word: &&str| word.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
            let word = body["error"].as_str().filter(is_word).unwrap_or("an error");
            return Err(Failure::new(format!("Slack responds with {word}")));
        }
        200..=299 => return Ok(()),
        300..=399 => "; redirects are not followed, so use the URL to which it leads",
        401 | 403 => "; check the token or password in the URL",
        400 | 404 | 410 => "; check the URL",
        429 => "; it gets too many messages",
        _ => "",
    };
    let parse_header = |text: &str| {
        let date = || httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH).ok();
        text.parse::<f64>()
            .ok()
            .or_else(|| Some(date()?.saturating_sub(Duration::from_millis(now.0)).as_secs_f64()))
    };
    // Telegram and Discord also have it in the body.
    let in_body = body["parameters"]["retry_after"].as_f64().or(body["retry_after"].as_f64());
    let seconds = retry_after.and_then(parse_header).or(in_body);
    let limit = |seconds: f64| Duration::try_from_secs_f64(seconds.min(MAX_RETRY_AFTER.as_secs_f64())).ok();
    Err(Failure {
        retry_after: seconds.and_then(limit),
        is_about_content: matches!(status, 400 | 413 | 422),
        ..Failure::new(format!("the server responds with the status {status}{advice}"))
    })
}
