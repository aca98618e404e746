//! Parses the URL of a target (a notification channel), such as `slack://hook:A-B-C@webhook` or
//! `ntfy://HOST/TOPIC`. The formats are those of the Go library shoutrrr.
//!
//! The scheme selects the service. The `parse_*` function of a service turns the rest of the URL into the
//! address, the headers and the body fields of its HTTP API. Mail and Matrix have their own modules.
//!
//! Such a function removes the query options that it knows with `Options::take`. `Options::finish` then
//! rejects the rest, except for the listed options, which are ignored. Only `parse_webhook` rejects no
//! unknown option: it forwards them to the server.
//!
//! No error quotes the URL, because it contains secrets.

use std::ops::RangeInclusive;

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::json;
use url::{Position, Url, form_urlencoded};

use crate::{
    hook::{Format, Hook, Webhook, WebhookBody},
    mail::Mail,
    matrix::Matrix,
    options::{Options, decode, locate_server, read_login},
    texts::fit_line,
};
use wharf_model::Message;

/// Longest URL in bytes.
const MAX_URL_BYTES: usize = 4096;
/// Largest number of chats of one target.
const MAX_CHATS: usize = 10;
/// Query parameters of a webhook URL that Wharf interprets. Other parameters are forwarded to the server.
const WEBHOOK_OPTIONS: [&str; 8] =
    ["contenttype", "disabletls", "messagekey", "method", "signingkey", "template", "title", "titlekey"];
/// Headers that a webhook's URL must not set, because they change the destination or the framing of a
/// request.
const RESERVED_HEADERS: [&str; 5] = ["connection", "content-length", "host", "transfer-encoding", "upgrade"];

/// Parsed URL of a target.
pub struct Endpoint {
    /// Text from the option `title` that is put before the title of each message, so that users can tell
    /// their clusters apart.
    prefix: String,
    /// Protocol and settings for sending to the target.
    pub transport: Transport,
}

/// Protocol of a target.
pub enum Transport {
    /// Requests to a service.
    Http(Box<Hook>),
    /// Calls to a homeserver of Matrix.
    Matrix(Box<Matrix>),
    /// Mails.
    Smtp(Box<Mail>),
}

impl Endpoint {
    /// Reads the URL of a target that gets messages.
    ///
    /// # Errors
    /// When it is invalid, or has an option that would not work.
    pub fn parse(text: &str) -> Result<Self> {
        let url = parse_url(text)?;
        let mut options = Options::new(&url);
        let prefix = options.take(if url.scheme() == "smtp" { &["title", "subject"] } else { &["title"] });
        let use_http = |hook| Transport::Http(Box::new(hook));
        let transport = match url.scheme() {
            "smtp" => Transport::Smtp(Box::new(Mail::parse(&url, options)?)),
            "slack" => use_http(parse_slack(&url, options)?),
            "discord" => use_http(parse_discord(&url, options)?),
            "telegram" => use_http(parse_telegram(&url, options)?),
            "teams" => use_http(parse_teams(options)?),
            "ntfy" => use_http(parse_ntfy(&url, options)?),
            "gotify" => use_http(parse_gotify(&url, options)?),
            "pushover" => use_http(parse_pushover(&url, options)?),
            "mattermost" => use_http(parse_mattermost(&url, options)?),
            "matrix" => Transport::Matrix(Box::new(Matrix::parse(&url, options)?)),
            "generic" | "generic+https" | "generic+http" => use_http(parse_webhook(&url, options)?),
            "https" | "http" => bail!(
                "it does not tell the service; write generic+https:// for a webhook, or add --every for a call at intervals"
            ),
            _ => bail!(
                "it must begin with smtp://, slack://, discord://, telegram://, teams://, mattermost://, matrix://, ntfy://, \
                 gotify://, pushover:// or generic://"
            ),
        };
        Ok(Endpoint { prefix: fit_line(&prefix.unwrap_or_default(), 80), transport })
    }

    /// Parses the URL of a heartbeat target (`--every`), which is requested at intervals and receives no
    /// messages.
    ///
    /// # Errors
    /// When it is no URL for HTTP.
    pub fn parse_heartbeat(text: &str) -> Result<Self> {
        let url = parse_url(text)?;
        ensure!(
            matches!(url.scheme(), "https" | "http"),
            "with --every, it must begin with https:// or http://"
        );
        Ok(Endpoint {
            prefix: String::new(),
            transport: Transport::Http(Box::new(Hook::new(Format::Call, url))),
        })
    }

    /// Returns the name of the service.
    #[must_use]
    pub fn describe_service(&self) -> &'static str {
        let hook = match &self.transport {
            Transport::Http(hook) => hook,
            Transport::Matrix(_) => return "matrix",
            Transport::Smtp(_) => return "mail",
        };
        match hook.format {
            Format::Slack => "slack",
            Format::Discord => "discord",
            Format::Telegram { .. } => "telegram",
            Format::Teams => "teams",
            Format::Ntfy => "ntfy",
            Format::Gotify => "gotify",
            Format::Pushover => "pushover",
            Format::Mattermost => "mattermost",
            Format::Webhook(_) => "webhook",
            Format::Call => "call",
        }
    }

    /// Returns the host and the port of the server.
    #[must_use]
    pub fn find_server(&self) -> (&str, u16) {
        let url = match &self.transport {
            Transport::Http(hook) => &hook.url,
            Transport::Matrix(matrix) => &matrix.server,
            Transport::Smtp(mail) => return (&mail.host, mail.port),
        };
        (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
    }

    /// Returns a copy of a message whose title begins with the target's prefix, if it has one.
    #[must_use]
    pub fn add_prefix(&self, message: &Message) -> Message {
        match self.prefix.as_str() {
            "" => message.clone(),
            prefix => Message { title: format!("{prefix}: {}", message.title), ..message.clone() },
        }
    }
}

fn parse_url(text: &str) -> Result<Url> {
    ensure!(text.len() <= MAX_URL_BYTES, "it is longer than {MAX_URL_BYTES} bytes");
    ensure!(!text.contains(char::is_control), "it must be one line");
    let advice = "in a password, write @ : / ? # % as %40 %3A %2F %3F %23 %25";
    ensure!(!text.contains('#'), "it contains a #; {advice}");
    let url = Url::parse(text).map_err(|error| anyhow!("it cannot be read ({error}); {advice}"))?;
    ensure!(url.has_authority(), "it must begin with the name of a service and ://");
    Ok(url)
}

/// Returns whether a text consists of letters, digits, `-` and `_`, and so can be inserted into a URL's path
/// without escaping.
fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Parses a Slack URL, which has one of three forms:
///
/// | URL | token | sent to |
/// |---|---|---|
/// | `slack://[BOT_NAME@]A/B/C` | `A/B/C` | an incoming webhook |
/// | `slack://hook:A-B-C@webhook` | `hook-A-B-C` | an incoming webhook |
/// | `slack://xoxb:A-B-C@CHANNEL` | `xoxb-A-B-C` | the Web API |
fn parse_slack(url: &Url, mut options: Options) -> Result<Hook> {
    const FORMS: &str = "write slack://hook:A-B-C@webhook, slack://A/B/C or slack://xoxb:A-B-C@CHANNEL";
    let (user, password) = read_login(url);
    let host = url.host_str().unwrap_or_default();
    let is_token_in_path = url.path().len() > 1;
    let token = if is_token_in_path {
        format!("{host}{}", url.path().trim_end_matches('/'))
    } else if password.is_empty() {
        user.clone()
    } else {
        format!("{user}-{password}")
    };
    let parts: Vec<&str> = token.trim_start_matches("hook-").split(['-', '/', ',']).collect();
    ensure!(parts.len() >= 3 && parts.iter().all(|part| is_word(part)), "{FORMS}");
    let is_web_api_token = token.starts_with("xox");
    let mut hook = if is_web_api_token {
        ensure!(!is_token_in_path && is_word(host) && host != "webhook", "{FORMS}");
        let mut hook = Hook::new(Format::Slack, Url::parse("https://slack.com/api/chat.postMessage")?);
        hook.add_header("authorization", &format!("Bearer {}", parts.join("-")))?;
        hook.add_field("channel", Some(host));
        hook
    } else {
        ensure!(parts.len() == 3, "{FORMS}");
        Hook::new(
            Format::Slack,
            Url::parse(&format!("https://hooks.slack.com/services/{}", parts.join("/")))?,
        )
    };
    let mut bot_name = options.take(&["botname", "username"]);
    if bot_name.is_none() && is_token_in_path && !user.is_empty() {
        bot_name = Some(user);
    }
    hook.add_field("username", bot_name);
    add_icon(&mut hook, &mut options);
    hook.add_field("thread_ts", options.take(&["thread_ts"]));
    options.finish(&["color"])?;
    Ok(hook)
}

/// Moves the option `icon` to the field that Slack and Mattermost have for it.
fn add_icon(hook: &mut Hook, options: &mut Options) {
    let icon = options.take(&["icon", "icon_emoji", "icon_url"]);
    let is_picture = icon.as_ref().is_some_and(|icon| icon.starts_with("http"));
    hook.add_field(if is_picture { "icon_url" } else { "icon_emoji" }, icon);
}

fn parse_mattermost(url: &Url, mut options: Options) -> Result<Hook> {
    const FORM: &str =
        "write mattermost://HOST/TOKEN or mattermost://USER@HOST/TOKEN/CHANNEL, without /hooks";
    let path = url.path().trim_matches('/');
    let (token, channel) = path.split_once('/').unwrap_or((path, ""));
    ensure!(is_word(token) && token != "hooks" && !channel.contains('/'), "{FORM}");
    let address = locate_server(url, &mut options, &format!("/hooks/{token}"), FORM)?;
    let mut hook = Hook::new(Format::Mattermost, address);
    hook.add_field("username", Some(read_login(url).0).filter(|user| !user.is_empty()));
    hook.add_field("channel", Some(decode(channel)).filter(|channel| !channel.is_empty()));
    add_icon(&mut hook, &mut options);
    options.finish(&[])?;
    Ok(hook)
}

fn parse_discord(url: &Url, mut options: Options) -> Result<Hook> {
    let token = read_login(url).0;
    let id = url.host_str().unwrap_or_default();
    ensure!(is_word(&token) && is_word(id) && url.path().len() <= 1, "write discord://TOKEN@ID");
    // `wait=true` makes Discord report whether it has stored the message. The API version is named because
    // `Retry-After` may otherwise be in milliseconds.
    let mut address = Url::parse(&format!("https://discord.com/api/v10/webhooks/{id}/{token}?wait=true"))?;
    if let Some(thread) = options.take(&["thread_id"]) {
        address.query_pairs_mut().append_pair("thread_id", &thread);
    }
    let mut hook = Hook::new(Format::Discord, address);
    hook.add_field("username", options.take(&["username"]));
    hook.add_field("avatar_url", options.take(&["avatar", "avatarurl"]));
    options.finish(&["color", "colorerror", "colorwarn", "colorinfo", "colordebug", "splitlines", "json"])?;
    Ok(hook)
}

fn parse_telegram(url: &Url, mut options: Options) -> Result<Hook> {
    let (bot, secret) = read_login(url);
    let chats = options.take_list(&["chats", "channels"]);
    ensure!(
        is_word(&bot) && is_word(&secret) && !chats.is_empty(),
        "write telegram://TOKEN@telegram?chats=ID"
    );
    ensure!(chats.len() <= MAX_CHATS, "it has more than {MAX_CHATS} chats");
    let parse_chat = |chat: &String| -> Result<(String, Option<u64>)> {
        let Some((id, thread)) = chat.split_once(':') else { return Ok((chat.clone(), None)) };
        Ok((id.to_owned(), Some(thread.parse().context("write a chat as ID, @NAME or ID:THREAD")?)))
    };
    let chats = chats.iter().map(parse_chat).collect::<Result<_>>()?;
    let address = Url::parse(&format!("https://api.telegram.org/bot{bot}:{secret}/sendMessage"))?;
    let mut hook = Hook::new(Format::Telegram { chats }, address);
    hook.add_field("disable_notification", Some(!options.take_flag(&["notification"], /* default */ true)?));
    options.finish(&["preview", "parsemode"])?;
    Ok(hook)
}

fn parse_teams(mut options: Options) -> Result<Hook> {
    let address = options.take(&["host"]).and_then(|text| Url::parse(&text).ok());
    let address = address.filter(|address| address.scheme() == "https");
    let address = address.context("write teams://?host=URL, with the encoded URL of a workflow")?;
    options.finish(&["color"]).context("the URL of the workflow has to be encoded")?;
    Ok(Hook::new(Format::Teams, address))
}

fn parse_ntfy(url: &Url, mut options: Options) -> Result<Hook> {
    let path = url.path().trim_end_matches('/');
    let (directory, topic) = path.rsplit_once('/').unwrap_or_default();
    ensure!(
        is_word(topic) && topic.len() <= 64,
        "write ntfy://HOST/TOPIC; a topic has letters, digits, - and _"
    );
    let uses_http = options.take_flag(&["disabletls"], /* default */ false)?;
    let scheme = options.take(&["scheme"]).unwrap_or_else(|| "https".to_owned()).to_lowercase();
    ensure!(matches!(scheme.as_str(), "https" | "http"), "the option scheme must be https or http");
    let server = Some(&url[Position::BeforeHost..Position::AfterPort]).filter(|server| !server.is_empty());
    let scheme = if uses_http { "http" } else { scheme.as_str() };
    // ntfy accepts JSON only at its root URL, so the topic moves from the path into the body.
    let mut address = Url::parse(&format!("{scheme}://{}{directory}/", server.unwrap_or("ntfy.sh")))?;
    // The actions are sent in the query, because ntfy does not accept their short form in JSON.
    if let Some(actions) = options.take(&["actions"]) {
        address.query_pairs_mut().append_pair("actions", &actions);
    }
    let mut hook = Hook::new(Format::Ntfy, address);
    let (user, password) = read_login(url);
    if !user.is_empty() || !password.is_empty() {
        hook.add_header(
            "authorization",
            &format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))),
        )?;
    }
    hook.add_field("topic", Some(topic));
    hook.add_field("priority", options.take(&["priority"]).map(|text| parse_priority(&text)).transpose()?);
    hook.add_field("tags", Some(options.take_list(&["tags"])).filter(|tags| !tags.is_empty()));
    for name in ["click", "icon", "email"] {
        hook.add_field(name, options.take(&[name]));
    }
    for name in ["cache", "firebase"] {
        if !options.take_flag(&[name], /* default */ true)? {
            hook.add_header(name, "no")?;
        }
    }
    options.finish(&["markdown"])?;
    Ok(hook)
}

fn parse_priority(text: &str) -> Result<u8> {
    Ok(match text.to_lowercase().as_str() {
        "1" | "min" => 1,
        "2" | "low" => 2,
        "3" | "default" => 3,
        "4" | "high" => 4,
        "5" | "max" | "urgent" => 5,
        _ => bail!("the option priority must be a number from 1 to 5"),
    })
}

fn parse_gotify(url: &Url, mut options: Options) -> Result<Hook> {
    const FORM: &str = "write gotify://HOST/TOKEN, with the token of an application";
    let (directory, token) = url.path().trim_end_matches('/').rsplit_once('/').unwrap_or_default();
    // Gotify's tokens can also contain dots.
    ensure!(is_word(&token.replace('.', "-")), "{FORM}");
    let address = locate_server(url, &mut options, &format!("{directory}/message"), FORM)?;
    let mut hook = Hook::new(Format::Gotify, address);
    // The token is sent in a header, because a query would appear in the logs of proxies.
    hook.add_header("x-gotify-key", token)?;
    hook.add_field("priority", take_priority(&mut options, -2..=10)?);
    options.finish(&["useheader"])?;
    Ok(hook)
}

fn parse_pushover(url: &Url, mut options: Options) -> Result<Hook> {
    let token = read_login(url).1;
    let user = url.host_str().unwrap_or_default();
    ensure!(is_word(&token) && is_word(user), "write pushover://:TOKEN@USER_KEY");
    let mut hook = Hook::new(Format::Pushover, Url::parse("https://api.pushover.net/1/messages.json")?);
    hook.add_header("content-type", "application/x-www-form-urlencoded")?;
    hook.add_field("token", Some(token));
    hook.add_field("user", Some(user));
    hook.add_field("device", Some(options.take_list(&["devices"]).join(",")).filter(|list| !list.is_empty()));
    // Pushover's priority 2 is not allowed, because it repeats the alert and needs further settings for that.
    hook.add_field("priority", take_priority(&mut options, -2..=1)?);
    options.finish(&[])?;
    Ok(hook)
}

fn take_priority(options: &mut Options, allowed: RangeInclusive<i8>) -> Result<Option<i8>> {
    let Some(text) = options.take(&["priority"]) else { return Ok(None) };
    let priority = text.parse::<i8>().ok().filter(|priority| allowed.contains(priority));
    ensure!(
        priority.is_some(),
        "the option priority must be a number from {} to {}",
        allowed.start(),
        allowed.end()
    );
    Ok(priority)
}

fn parse_webhook(url: &Url, mut options: Options) -> Result<Hook> {
    ensure!(url.host_str().is_some_and(|host| !host.is_empty()), "write generic://HOST/PATH");
    let uses_http =
        options.take_flag(&["disabletls"], /* default */ false)? || url.scheme() == "generic+http";
    let scheme = if uses_http { "http" } else { "https" };
    let address = Url::parse(&format!("{scheme}://{}", &url[Position::BeforeUsername..Position::AfterPath]))?;
    let method = options.take(&["method"]).unwrap_or_else(|| "POST".to_owned()).to_uppercase();
    ensure!(
        matches!(method.as_str(), "POST" | "PUT" | "PATCH"),
        "the option method must be POST, PUT or PATCH"
    );
    let template = options.take(&["template"]);
    ensure!(
        template.as_ref().is_none_or(|name| name.eq_ignore_ascii_case("json")),
        "the only template is json"
    );
    let content_type = options.take(&["contenttype"]).unwrap_or_else(|| "application/json".to_owned());
    let title_key = options.take(&["titlekey"]);
    let message_key = options.take(&["messagekey"]);
    // A receiver for which the user has named only the message field probably shows no other field, so the
    // title is repeated in the message.
    let repeats_title = template.is_some() && title_key.is_none() && message_key.is_some();
    let body =
        if content_type.contains("json") { WebhookBody::Json { repeats_title } } else { WebhookBody::Text };
    let webhook = Webhook {
        method,
        body,
        title_key: title_key.unwrap_or_else(|| "title".to_owned()),
        message_key: message_key.unwrap_or_else(|| "message".to_owned()),
        signing_key: options.take(&["signingkey"]).map(|text| parse_signing_key(&text)).transpose()?,
    };
    let mut hook = Hook::new(Format::Webhook(webhook), address);
    hook.add_header("content-type", &content_type)?;
    apply_webhook_query(&mut hook, url.query().unwrap_or_default())?;
    Ok(hook)
}

/// Handles the query parameters of a webhook URL that are not options of Wharf:
///
/// * `@name=value` sets a header;
/// * `$name=value` sets a field of the JSON body;
/// * other parameters are forwarded to the server. A leading `_` escapes the name of an option, so `_title=x`
///   is forwarded as `title=x`.
fn apply_webhook_query(hook: &mut Hook, query: &str) -> Result<()> {
    let is_option = |name: &str| WEBHOOK_OPTIONS.contains(&name.to_lowercase().as_str());
    // Forwarded parameters are not encoded again, because a signature in the URL may cover their exact bytes.
    let mut forwarded = Vec::new();
    for pair in query.split('&') {
        let Some((name, value)) = form_urlencoded::parse(pair.as_bytes()).next() else { continue };
        if let Some(header) = name.strip_prefix('@') {
            let header = normalize_header(header);
            ensure!(!RESERVED_HEADERS.contains(&header.as_str()), "the header {header} cannot be set");
            // `value` is not used, because form decoding would turn the + in Base64 tokens into spaces.
            hook.add_header(&header, &decode(pair.split_once('=').unwrap_or_default().1))?;
        } else if let Some(field) = name.strip_prefix('$') {
            hook.add_field(field, Some(json!(value)));
        } else if !is_option(&name) {
            let is_escaped_option = is_option(name.trim_start_matches('_'));
            forwarded.push(if is_escaped_option { pair.trim_start_matches('_') } else { pair });
        }
    }
    hook.url.set_query(Some(forwarded.join("&")).filter(|query| !query.is_empty()).as_deref());
    Ok(())
}

/// Converts `acceptLanguage` to `accept-language`.
fn normalize_header(name: &str) -> String {
    let mut normal = String::new();
    let mut follows_lowercase = false;
    for letter in name.chars() {
        if follows_lowercase && letter.is_ascii_uppercase() {
            normal.push('-');
        }
        normal.push(letter.to_ascii_lowercase());
        follows_lowercase = letter.is_ascii_lowercase();
    }
    normal
}

/// Reads a signing key, either as `whsec_BASE64` (the form of the Standard Webhooks specification) or as
/// plain text.
fn parse_signing_key(text: &str) -> Result<Vec<u8>> {
    // Decoding the query has turned each + into a space, and Base64 needs it back. A space that was written
    // as %20 cannot be told apart any more, so it becomes a + as well, also in a plain key.
    let text = text.replace(' ', "+");
    let key = match text.strip_prefix("whsec_") {
        Some(encoded) => {
            STANDARD.decode(encoded).ok().context("the signing key needs base64 after whsec_")?
        }
        None => text.into_bytes(),
    };
    ensure!(key.len() >= 16, "the signing key needs at least 16 bytes");
    Ok(key)
}
