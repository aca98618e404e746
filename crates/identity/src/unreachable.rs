//! Decides how long a client waits for a cluster that it has never reached, and explains the likely cause.
//! Logins and calls with a certificate share both.

use std::time::Duration;

use crate::dial::DialError;

/// Time in which a client gives up if no controller has ever accepted its connection. The cause is then
/// rarely temporary.
const FIRST_CONNECTION_TIMEOUT: Duration = Duration::from_millis(7500);
/// Default timeout of calls. Somebody who sets a longer timeout wants to wait, also for a controller's start.
const USUAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Returns the time for the attempts to get a first connection, within the `timeout` of a call.
#[must_use]
pub fn limit_first_connection(timeout: Duration) -> Duration {
    if timeout > USUAL_TIMEOUT { timeout } else { FIRST_CONNECTION_TIMEOUT }
}

/// Returns the likely cause and the next step, if none of the attempts has reached a server.
#[must_use]
pub fn explain_unreachable(attempts: &[DialError]) -> Option<String> {
    let mut reasons = Vec::new();
    for attempt in attempts {
        let DialError::Unreachable { reason, .. } = attempt else { return None };
        reasons.push(reason.as_str());
    }
    // The reasons are the texts of the operating system. A firewall drops packets, or reports "no route".
    let refused = reasons.iter().filter(|reason| reason.contains("refused")).count();
    if refused > 0 {
        let others = if refused < reasons.len() { " A firewall may block the other addresses." } else { "" };
        return Some(format!(
            "A machine refuses the connection, so its controller is probably stopped. With an SSH login, check it: \
             wharf doctor USER@MACHINE.{others}"
        ));
    }
    if reasons.iter().all(|reason| reason.contains("lookup")) {
        return Some("The names of the controllers do not resolve; check this computer's DNS.".to_owned());
    }
    let is_blocked =
        |reason: &&str| ["no response", "timed out", "No route"].iter().any(|text| reason.contains(*text));
    reasons.iter().any(is_blocked).then(|| {
        "A firewall probably does not admit this computer's address, unless the machines are off. An admin admits it \
         with: wharf user set NAME --allow ADDRESS, or wharf auth token reset NAME --allow ADDRESS. A cloud's \
         security groups need such a rule too. With an SSH login, this prints the missing rule: wharf doctor \
         USER@MACHINE."
            .to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_follows_from_how_the_connections_fail() {
        let silent = "no response within 5 s";
        let refused = "Connection refused (os error 111)";
        for (reasons, expected) in [
            (&[silent, silent][..], "A firewall probably"),
            (&["No route to host (os error 113)"], "A firewall probably"),
            (&[refused, silent], "controller is probably stopped"),
            (&["failed to lookup address information"], "DNS"),
        ] {
            let create = |reason: &&str| DialError::Unreachable {
                address: "a:1".to_owned(),
                reason: (*reason).to_owned(),
            };
            let advice = explain_unreachable(&Vec::from_iter(reasons.iter().map(create))).unwrap();
            assert!(advice.contains(expected), "{reasons:?}: {advice}");
        }
        assert_eq!(explain_unreachable(&[DialError::OtherCluster { address: "a:1".to_owned() }]), None);
    }
}
