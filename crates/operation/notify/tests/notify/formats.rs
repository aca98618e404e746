//! URLs of targets, the requests and mails for them, and the meaning of responses. Nothing is sent.

use serde_json::{Value, json};
use std::{collections::BTreeMap, time::Duration};
use wharf_model::{Message, MessageKind, ids::Timestamp};
use wharf_notify::{Endpoint, Failure, FailureKind, Request, Response, Transport, check_response};

pub const NOW: Timestamp = Timestamp(1_800_000_000_000);

/// Returns a message that would mention everybody and disguise a link, in one service or another.
pub fn create_message() -> Message {
    Message {
        number: 7,
        at: NOW,
        kind: MessageKind::Critical,
        title: "Critical: a_b <!channel> @everyone".to_owned(),
        text: "Reason: ``` [a](http://b) </pre> &\n.\nä".to_owned(),
        problems: vec!["no-node:shop/a_b".to_owned()],
    }
}

fn create_requests(url: &str) -> Vec<Request> {
    let endpoint = Endpoint::parse(url).unwrap();
    let Transport::Http(hook) = &endpoint.transport else { panic!("{url} is for mail") };
    hook.create_requests(&endpoint.add_prefix(&create_message()), "c1", NOW)
}

/// Returns the URL and the body of the first request.
fn read_request(url: &str) -> (String, Value) {
    let request = create_requests(url).remove(0);
    (request.url.to_string(), serde_json::from_str(&request.body).unwrap())
}

fn find_header(url: &str, name: &str) -> Option<String> {
    create_requests(url)
        .remove(0)
        .headers
        .into_iter()
        .find(|(known, _)| known == name)
        .map(|(_, value)| value)
}

#[test]
fn slack_has_three_forms_and_gets_no_markup() {
    for url in ["slack://hook:T1-B2-c3@webhook?color=good", "slack://bot@T1/B2/c3"] {
        let (address, body) = read_request(url);
        assert_eq!(address, "https://hooks.slack.com/services/T1/B2/c3");
        let text =
            "Critical: a_b &lt;!channel&gt; @everyone\nReason: ``` [a](http://b) &lt;/pre&gt; &amp;\n.\nä";
        assert_eq!((&body["text"], &body["mrkdwn"]), (&json!(text), &json!(false)));
    }
    let url = "slack://xoxb:1-2-c3@C123?BotName=wharf";
    let (address, body) = read_request(url);
    assert_eq!(address, "https://slack.com/api/chat.postMessage");
    assert_eq!((&body["channel"], &body["username"]), (&json!("C123"), &json!("wharf")));
    assert_eq!(find_header(url, "authorization").unwrap(), "Bearer xoxb-1-2-c3");
}

#[test]
fn discord_mentions_nobody_and_the_text_cannot_leave_its_block() {
    let (address, body) = read_request("discord://to-ken@123?title=prod&splitLines=no&thread_id=4");
    assert_eq!(address, "https://discord.com/api/v10/webhooks/123/to-ken?wait=true&thread_id=4");
    assert_eq!(body["content"], r"**prod: Critical: a\_b \<!channel\> \@everyone**");
    assert_eq!(body["allowed_mentions"], json!({"parse": []}));
    assert_eq!(body["embeds"][0]["description"].as_str().unwrap().matches("``").count(), 2);
}

#[test]
fn telegram_gets_a_request_for_each_chat() {
    let requests = create_requests("telegram://12:to_ken@telegram?chats=@news,-100:5&notification=no");
    assert_eq!(requests[0].url.as_str(), "https://api.telegram.org/bot12:to_ken/sendMessage");
    let bodies: Vec<Value> =
        requests.iter().map(|request| serde_json::from_str(&request.body).unwrap()).collect();
    assert_eq!((&bodies[0]["chat_id"], &bodies[1]["chat_id"]), (&json!("@news"), &json!("-100")));
    assert_eq!(
        (&bodies[1]["message_thread_id"], &bodies[1]["disable_notification"]),
        (&json!(5), &json!(true))
    );
    assert_eq!(bodies[0]["text"].as_str().unwrap().matches('<').count(), 4);
}

#[test]
fn teams_gets_a_card_without_markdown() {
    let (address, body) =
        read_request("teams://?host=https%3A%2F%2Fflow.example%2Fworkflows%2F1%3Fsv%3D1%26sig%3Dx");
    assert_eq!(address, "https://flow.example/workflows/1?sv=1&sig=x");
    let attachment = &body["attachments"][0];
    assert_eq!(attachment["contentType"], "application/vnd.microsoft.card.adaptive");
    let blocks = attachment["content"]["body"].as_array().unwrap();
    assert!(blocks.len() == 4 && blocks.iter().all(|block| block["type"] == "RichTextBlock"), "{body}");
}

#[test]
fn ntfy_gets_json_with_the_options_of_its_url() {
    let url = "ntfy://:tk_1@ntfy.example:8080/ops?scheme=http&priority=max&tags=a,b";
    let (address, body) = read_request(url);
    assert_eq!(address, "http://ntfy.example:8080/");
    assert_eq!(
        (&body["topic"], &body["priority"], &body["tags"]),
        (&json!("ops"), &json!(5), &json!(["a", "b"]))
    );
    assert_eq!(find_header(url, "authorization").unwrap(), "Basic OnRrXzE=");
    assert_eq!(Endpoint::parse("ntfy://Ntfy.Example/ops").unwrap().find_server(), ("ntfy.example", 443));
}

#[test]
fn ntfy_gets_actions_in_its_query() {
    let (address, _) = read_request("ntfy://ntfy.example/ops?actions=view,Open,https://a.example");
    assert_eq!(address, "https://ntfy.example/?actions=view%2COpen%2Chttps%3A%2F%2Fa.example");
}

#[test]
fn gotify_gets_its_token_in_a_header() {
    let url = "gotify://push.example:8080/gotify/Aa.b-c_d/?DisableTLS=yes&useheader=no";
    let (address, body) = read_request(url);
    assert_eq!(address, "http://push.example:8080/gotify/message");
    assert_eq!(
        body,
        json!({"title": create_message().title, "message": create_message().text, "priority": 8})
    );
    assert_eq!(find_header(url, "x-gotify-key").unwrap(), "Aa.b-c_d");
    let (address, body) = read_request("gotify://push.example/Aa?priority=0");
    assert_eq!((address.as_str(), &body["priority"]), ("https://push.example/message", &json!(0)));
}

#[test]
fn pushover_gets_a_form_with_whole_lines_within_its_limits() {
    let url = "pushover://shoutrrr:aToKen@uSeRkEy/?devices=a,b";
    assert_eq!(find_header(url, "content-type").unwrap(), "application/x-www-form-urlencoded");
    let Transport::Http(hook) = Endpoint::parse(url).unwrap().transport else { panic!("no hook") };
    let message =
        Message { title: "ä".repeat(300), text: "wharf node rm ä12\n".repeat(100), ..create_message() };
    let request = hook.create_requests(&message, "c1", NOW).remove(0);
    assert_eq!(request.url.as_str(), "https://api.pushover.net/1/messages.json");
    let form: BTreeMap<_, _> = url::form_urlencoded::parse(request.body.as_bytes()).into_owned().collect();
    assert_eq!(
        ["token", "user", "device", "priority"].map(|name| &form[name]),
        ["aToKen", "uSeRkEy", "a,b", "1"]
    );
    assert_eq!(form["title"], "ä".repeat(250));
    assert_eq!(form["message"], "wharf node rm ä12\n".repeat(56) + "…");
}

#[test]
fn mattermost_gets_all_text_as_code() {
    let (address, body) = read_request("mattermost://wharf@chat.example:8065/t0ken/%40ann?icon=bell&title=`");
    assert_eq!(address, "https://chat.example:8065/hooks/t0ken");
    assert_eq!([&body["username"], &body["channel"], &body["icon_emoji"]], ["wharf", "@ann", "bell"]);
    let text = body["text"].as_str().unwrap();
    assert!(
        text.starts_with("**`': Critical: a_b <!channel> @everyone`**\n```\n") && text.ends_with("\n```")
    );
    assert_eq!(text.matches("``").count(), 2);
    assert_eq!(read_request("mattermost://chat.example/t0ken").1.as_object().unwrap().len(), 1);
}

#[test]
fn the_template_of_shoutrrr_keeps_all_fields_and_their_values_can_be_replaced() {
    let Message { title, text, .. } = create_message();
    let body = read_request("generic://hook.example/?template=json&$site=east").1;
    let expected = json!({
        "type": "critical", "timestamp": "2027-01-15T08:00:00Z", "cluster": "c1", "problems": ["no-node:shop/a_b"],
        "title": title, "message": text, "site": "east",
    });
    assert_eq!(body, expected);
    let body = read_request("generic://hook.example/?template=json&messagekey=text&$type=info").1;
    assert_eq!((&body["type"], &body["text"]), (&json!("info"), &json!(format!("{title}\n{text}"))));
}

#[test]
fn a_call_that_healthchecks_has_ignored_is_a_failure() {
    let endpoint = Endpoint::parse_heartbeat("https://ping.example/1234").unwrap();
    let Transport::Http(hook) = &endpoint.transport else { panic!("no hook") };
    let check = |body: &str| {
        check_response(hook, &Response { status: 200, retry_after: None, body: body.into() }, NOW)
    };
    assert_eq!(check("OK"), Ok(()));
    assert!(check("OK (not found)\n").unwrap_err().reason.contains("no such check"));
    assert_eq!(check("OK (rate limited)").unwrap_err().retry_after, Some(Duration::from_secs(12)));
}

#[test]
fn a_webhook_keeps_the_options_of_its_server_and_never_sends_its_key() {
    let url = "generic://hook.example/a?sig=a%2Bb&signingkey=0123456789abcdef&@xApiKey=k+1&$site=east&_method=m&messageKey=text";
    let (address, body) = read_request(url);
    assert_eq!(address, "https://hook.example/a?sig=a%2Bb&method=m");
    let expected = json!({
        "type": "critical", "timestamp": "2027-01-15T08:00:00Z", "cluster": "c1", "problems": ["no-node:shop/a_b"],
        "title": create_message().title, "text": create_message().text, "site": "east",
    });
    assert_eq!(body, expected);
    assert_eq!(find_header(url, "x-api-key").unwrap(), "k+1");
    assert_eq!(find_header(url, "webhook-id").unwrap(), "c1-7");
    assert!(find_header(url, "webhook-signature").is_some());
    assert_eq!(read_request("generic+http://hook.example:81/a").0, "http://hook.example:81/a");
}

#[test]
fn a_mail_is_ascii_and_no_line_of_it_ends_it() {
    let endpoint =
        Endpoint::parse("smtp://mail.example/?from=a+b@example.org&to=c@example.org&subject=Ä").unwrap();
    let Transport::Smtp(mail) = &endpoint.transport else { panic!("no mail") };
    let mail = mail.format(&endpoint.add_prefix(&create_message()), "c1");
    assert!(
        mail.starts_with("From: Wharf <a+b@example.org>\r\n") && mail.contains("\r\nSubject: =?utf-8?B?"),
        "{mail}"
    );
    assert!(mail.contains("\r\nDate: Fri, 15 Jan 2027 08:00:00 +0000\r\n"), "{mail}");
    assert!(mail.ends_with("\r\n\r\nReason: ``` [a](http://b) </pre> &\r\n=2E\r\n=C3=A4\r\n"), "{mail}");
}

#[test]
fn errors_say_what_is_wrong_without_quoting_the_url() {
    for (url, expected) in [
        ("hunter2", "cannot be read"),
        ("ntfy:hunter2/ops", "://"),
        ("hunter2://a", "must begin with"),
        ("https://a.example/hunter2", "generic+https://"),
        ("smtp://ann:hunter2#@a.example/", "%23"),
        ("smtp://ann:hunter2/@a.example/", "%2F"),
        ("smtp://ann:hunter2@a.example/?from=a@b&to=c@d&usestarttls=no", "needs encryption"),
        ("smtp://a.example/?from=a@b&to=hunter2@d%0D%0ADATA", "each address"),
        ("smtp://a.example/?from=a@b&to=c@d&skiptlsverify=yes", "--ca-file"),
        ("slack://hunter2", "slack://hook:"),
        ("discord://hunter2%2F..@1", "TOKEN@ID"),
        ("telegram://1:hunter2@telegram", "chats=ID"),
        ("teams://?host=https://a.example/b?c=1&sig=hunter2", "encoded"),
        ("ntfy://a.example/ops?delay=hunter2", "the option delay is not supported"),
        ("ntfy://a.example/ops?hunter2", "an option is not supported"),
        ("gotify://a.example/", "HOST/TOKEN"),
        ("gotify:///hunter2", "HOST/TOKEN"),
        ("gotify://a.example/hunter2?insecureskipverify=yes", "--ca-file"),
        ("pushover://hunter2@user", ":TOKEN@USER_KEY"),
        ("pushover://:hunter2@user?priority=2", "from -2 to 1"),
        ("pushover://:token@user?encryptionkey=hunter2", "not supported"),
        ("mattermost://a.example/hooks/hunter2", "without /hooks"),
        ("matrix://hunter2@a.example/", "USER:PASSWORD"),
        ("matrix://:hunter2%0A@a.example/", "USER:PASSWORD"),
        ("matrix://:hunter2@a.example/?rooms=ops", "ALIAS:SERVER"),
        ("generic://a.example/?@Host=hunter2", "cannot be set"),
        ("generic://a.example/?@A=hunter2%0Ab", "header"),
        ("generic://a.example/?signingkey=hunter2", "16 bytes"),
    ] {
        let error =
            format!("{:#}", Endpoint::parse(url).err().unwrap_or_else(|| panic!("{url} is accepted")));
        assert!(error.contains(expected) && !error.contains("hunter2"), "{url}: {error}");
    }
}

#[test]
fn responses_tell_when_to_try_again() {
    let check = |status, header: Option<&str>, body: &str| -> Result<(), Failure> {
        let endpoint = Endpoint::parse("slack://xoxb:1-2-c3@C123").unwrap();
        let Transport::Http(hook) = &endpoint.transport else { panic!("no hook") };
        check_response(
            hook,
            &Response { status, retry_after: header.map(str::to_owned), body: body.into() },
            NOW,
        )
    };
    assert_eq!(check(200, None, "ok"), Ok(()));
    let refusal = check(200, None, r#"{"ok": false, "error": "channel_not_found"}"#).unwrap_err();
    assert_eq!(refusal.reason, "Slack responds with channel_not_found");
    assert!(!check(404, None, "no /hunter2 here").unwrap_err().reason.contains("hunter2"));
    assert!(check(302, None, "").is_err() && check(413, None, "").unwrap_err().kind == FailureKind::Content);
    for (header, body, seconds) in [
        (Some("7"), "", Some(7)),
        (Some("Fri, 15 Jan 2027 08:01:00 GMT"), "", Some(60)),
        (Some("1e99"), "", Some(3600)),
        (Some("-1"), "", None),
        (None, r#"{"parameters": {"retry_after": 9}}"#, Some(9)),
        (None, r#"{"errcode": "M_LIMIT_EXCEEDED", "retry_after_ms": 2000}"#, Some(2)),
    ] {
        assert_eq!(
            check(429, header, body).unwrap_err().retry_after,
            seconds.map(Duration::from_secs),
            "{header:?}"
        );
    }
}

#[test]
fn a_login_page_confirms_no_message() {
    for url in ["gotify://a/b", "mattermost://a/b", "ntfy://a/b"] {
        let endpoint = Endpoint::parse(url).unwrap();
        let Transport::Http(hook) = &endpoint.transport else { panic!("no hook") };
        let check = |body: &str| {
            check_response(hook, &Response { status: 200, retry_after: None, body: body.into() }, NOW)
        };
        assert_eq!(check(r#"{"id": 1}"#), Ok(()), "{url}");
        assert!(check("\n<!DOCTYPE html>").unwrap_err().reason.contains("web page"), "{url}");
    }
}
