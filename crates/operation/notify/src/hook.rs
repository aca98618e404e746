//! Builds the HTTP requests that deliver a notification to a service such as Slack, Telegram or a generic
//! webhook. The module `endpoint` creates a [`Hook`] from a target's URL, and `delivery` sends the requests.
//!
//! Notifications contain text that users control, such as log lines. So each format escapes the text or
//! disables markup, and the text can neither mention (ping) anybody nor disguise a link.

use anyhow::{Result, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use ring::hmac;
use serde_json::{Map, Value, json};
use url::{Url, form_urlencoded};

use crate::texts::format_time;
use wharf_model::{Message, MessageKind, ids::Timestamp};

/// Largest number of characters in a Markdown code block. Including its fences, the block then fits into a
/// Discord message.
const CODE_BLOCK_CHARS: usize = 4080;
/// Largest numbers of characters in the text and the title of a message in Pushover.
const PUSHOVER_CHARS: usize = 1024;
const PUSHOVER_TITLE_CHARS: usize = 250;

/// Notification target (channel) that is reached over HTTP.
pub struct Hook {
    pub(crate) format: Format,
    pub(crate) url: Url,
    headers: Vec<(String, String)>,
    /// Body fields that come from the target's URL. They override the generated fields of the same name.
    fields: Map<String, Value>,
}

/// Service whose API determines the format of the request.
pub(crate) enum Format {
    Slack,
    Discord,
    /// Each chat is a pair of its id and an optional thread number.
    Telegram {
        chats: Vec<(String, Option<u64>)>,
    },
    Teams,
    Ntfy,
    Gotify,
    Pushover,
    Mattermost,
    Webhook(Webhook),
    /// Heartbeat: a GET request without a message.
    Call,
}

/// Settings of a generic webhook.
pub(crate) struct Webhook {
    pub(crate) method: String,
    pub(crate) body: WebhookBody,
    /// Name of the JSON field for the title.
    pub(crate) title_key: String,
    /// Name of the JSON field for the text.
    pub(crate) message_key: String,
    pub(crate) signing_key: Option<Vec<u8>>,
}

#[derive(Clone, Copy)]
pub(crate) enum WebhookBody {
    Text,
    Json {
        /// True if the message field also contains the title, because the server probably shows only that
        /// field.
        repeats_title: bool,
    },
}

/// HTTP request. Its URL, headers and body are secret.
#[derive(Clone)]
pub struct Request {
    /// HTTP method of the request.
    pub method: String,
    /// URL to which the request is sent.
    pub url: Url,
    /// Lowercase names, and their values.
    pub headers: Vec<(String, String)>,
    /// Body of the request.
    pub body: String,
}

impl Hook {
    pub(crate) fn new(format: Format, url: Url) -> Self {
        let content_type = ("content-type".to_owned(), "application/json; charset=utf-8".to_owned());
        let headers = if matches!(format, Format::Call) { Vec::new() } else { vec![content_type] };
        Hook { format, url, headers, fields: Map::new() }
    }

    /// Sets a header, replacing any previous value. `name` must be lowercase.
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

    /// Sets a field of every request body, unless `value` is `None`.
    pub(crate) fn add_field(&mut self, name: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.fields.insert(name.to_owned(), value.into());
        }
    }

    /// Returns the requests that deliver a message: one for each Telegram chat, and a single request for
    /// other services. `cluster` is the id of the cluster.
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
            Format::Discord => vec![format_for_discord(message)],
            Format::Telegram { chats } => {
                // The text is wrapped in `pre`, where Telegram recognises no mentions and no links.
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
            Format::Teams => vec![format_for_teams(message)],
            Format::Ntfy => {
                let (priority, tag) = match kind {
                    MessageKind::Critical => (4, "rotating_light"),
                    MessageKind::Warning => (3, "warning"),
                    MessageKind::Resolved | MessageKind::Test => (3, "white_check_mark"),
                    MessageKind::Deployment => (2, "package"),
                };
                vec![json!({"title": title, "message": text, "priority": priority, "tags": [tag]})]
            }
            Format::Gotify => {
                // Gotify's app makes a sound from priority 4 on, and shows a banner from priority 8 on.
                let priority = match kind {
                    MessageKind::Critical => 8,
                    MessageKind::Warning | MessageKind::Resolved | MessageKind::Test => 5,
                    MessageKind::Deployment => 2,
                };
                vec![json!({"title": title, "message": text, "priority": priority})]
            }
            Format::Pushover => vec![format_for_pushover(message)],
            Format::Mattermost => vec![format_for_mattermost(message)],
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

    /// Adds the fields from the URL to a body, and serializes it: as a form for Pushover, and otherwise as
    /// JSON.
    fn complete_body(&self, mut body: Value) -> String {
        if let Some(fields) = body.as_object_mut() {
            fields.extend(self.fields.clone());
            if matches!(self.format, Format::Pushover) {
                return encode_form(fields);
            }
        }
        body.to_string()
    }

    /// Returns the request for a generic webhook. Its headers and signature follow the Standard Webhooks
    /// specification.
    fn create_webhook_request(
        &self,
        webhook: &Webhook,
        message: &Message,
        cluster: &str,
        now: Timestamp,
    ) -> Request {
        let id = format!("{cluster}-{}", message.number);
        let with_title = format!("{}\n{}", message.title, message.text);
        let body = match webhook.body {
            WebhookBody::Text => with_title,
            WebhookBody::Json { repeats_title } => {
                let mut body = json!({
                    "type": message.kind.to_string(),
                    "timestamp": format_time(message.at),
                    "cluster": cluster,
                    "problems": message.problems,
                });
                body[&webhook.title_key] = json!(message.title);
                body[&webhook.message_key] =
                    if repeats_title { json!(with_title) } else { json!(message.text) };
                self.complete_body(body)
            }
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

fn encode_form(fields: &Map<String, Value>) -> String {
    let format_value = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let pairs = fields.iter().map(|(name, value)| (name, format_value(value)));
    form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
}

/// Wraps a text in a Markdown code block. Code blocks have no escapes, so a zero-width space after each
/// backtick keeps the text from ending the block.
fn format_code_block(text: &str) -> String {
    let text: String = text.replace('`', "`\u{200b}").chars().take(CODE_BLOCK_CHARS).collect();
    format!("```\n{text}\n```")
}

/// Escapes the characters that begin markup in Slack, and in Telegram's HTML.
fn escape_markup(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn format_for_discord(message: &Message) -> Value {
    let mut title = String::new();
    for letter in message.title.chars() {
        if "\\*_~`|<>#[]@".contains(letter) {
            title.push('\\');
        }
        title.push(letter);
    }
    let colour = match message.kind {
        MessageKind::Critical => 0x00d6_0510,
        MessageKind::Warning => 0x00ff_c441,
        MessageKind::Resolved | MessageKind::Deployment | MessageKind::Test => 0x002e_9e5b,
    };
    json!({
        "content": format!("**{title}**"),
        "embeds": [{"description": format_code_block(&message.text), "color": colour}],
        "allowed_mentions": {"parse": []},
    })
}

/// Returns an Adaptive Card. It uses `RichTextBlock`, because a `TextBlock` would interpret Markdown.
fn format_for_teams(message: &Message) -> Value {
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

/// Formats title and text as code, in which Mattermost recognises no mentions and no links.
fn format_for_mattermost(message: &Message) -> Value {
    json!({"text": format!("**`{}`**\n{}", message.title.replace('`', "'"), format_code_block(&message.text))})
}

fn format_for_pushover(message: &Message) -> Value {
    let title: String = message.title.chars().take(PUSHOVER_TITLE_CHARS).collect();
    let mut text = message.text.clone();
    // Two characters are reserved for the line break and the ellipsis.
    if let Some((end, _)) = text.char_indices().nth(PUSHOVER_CHARS - 2) {
        // The text is cut at the end of a line, because a truncated shell command could do something else.
        text.truncate(text[..end].rfind('\n').unwrap_or(end));
        text.push_str("\n…");
    }
    let priority = match message.kind {
        MessageKind::Critical => 1,
        MessageKind::Warning | MessageKind::Resolved | MessageKind::Test => 0,
        MessageKind::Deployment => -1,
    };
    json!({"title": title, "message": text, "priority": priority})
}
