//! Fuzz target for the URLs of targets of messages, and for the responses of their servers.

use wharf_model::ids::Timestamp;
use wharf_notify::{Endpoint, Response, Transport, check_response, create_test_message};

/// Parses the text as a URL. Its requests must go to the server that permits are checked for, and no header
/// may have a second line.
pub fn check(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let now = Timestamp(1_000_000);
    for endpoint in [Endpoint::parse(&text), Endpoint::parse_heartbeat(&text)].into_iter().flatten() {
        let message = endpoint.add_prefix(&create_test_message("ops", &text, now));
        match &endpoint.transport {
            Transport::Http(hook) => {
                for request in hook.create_requests(&message, "c", now) {
                    assert_eq!(request.url.host_str(), Some(endpoint.find_server().0));
                    assert!(
                        request.headers.iter().all(|(name, value)| name != "host" && !value.contains('\n'))
                    );
                }
                let response =
                    Response { status: 429, retry_after: Some(text.to_string()), body: data.to_vec() };
                assert!(check_response(hook, &response, now).is_err());
            }
            Transport::Matrix(_) => assert!(!endpoint.find_server().0.is_empty()),
            Transport::Smtp(mail) => {
                let mail = mail.format(&message, "c");
                assert!(mail.is_ascii() && !mail.contains("\n."), "{mail}");
                assert_eq!(mail.matches("\r\n").count(), mail.matches('\n').count(), "{mail}");
            }
        }
    }
}

/// Returns a URL of each service.
pub fn seeds() -> Vec<Vec<u8>> {
    [
        "smtp://ann:p%40ss@mail.example:587/?from=a@example.org&to=b@example.org,c@example.org&fromname=%C3%84&subject=x",
        "slack://hook:T1-B2-c3@webhook?botname=wharf&icon=bell",
        "slack://xoxb:1-2-c3@C123",
        "discord://token@123?thread_id=4",
        "telegram://1:token@telegram?chats=-1:2,@name",
        "teams://?host=https%3A%2F%2Fflow.example%2Fworkflows%3Fsig%3Dx",
        "ntfy://ann:secret@[::1]:8080/ops?scheme=http&priority=5&tags=a,b",
        "gotify://push.example:8080/gotify/Aa.b-c?priority=8&disabletls=yes",
        "pushover://shoutrrr:token@user/?devices=a,b&priority=1",
        "mattermost://wharf@chat.example/token/ops?icon=bell",
        "matrix://ann:secret@matrix.example/?rooms=!a:b,ops:matrix.example",
        "generic://hook.example/a?signingkey=0123456789abcdef&@xKey=1&$site=a&_method=b&c=d",
        "https://ping.example/1234",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
