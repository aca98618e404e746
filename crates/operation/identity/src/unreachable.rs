//! Decides how long a client waits for a cluster that it has never reached, and explains the likely cause.
//! Logins and calls with a certificate share both.

use std::time::Duration;

use crate::dial::{DialError, UnreachableKind};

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
    let mut kinds = Vec::new();
    for attempt in attempts {
        let DialError::Unreachable { kind, .. } = attempt else { return None };
        kinds.push(*kind);
    }
    let refused = kinds.iter().filter(|kind| **kind == UnreachableKind::Refused).count();
    if refused > 0 {
        let others = if refused < kinds.len() { " A firewall may block the other addresses." } else { "" };
        return Some(format!(
            "A machine refuses the connection, so its controller is probably stopped. With an SSH login, check it: \
             wharf doctor USER@MACHINE.{others}"
        ));
    }
    if kinds.iter().all(|kind| *kind == UnreachableKind::UnknownName) {
        return Some("The names of the controllers do not resolve; check this computer's DNS.".to_owned());
    }
    kinds.contains(&UnreachableKind::Blocked).then(|| {
        "A firewall probably does not admit this computer's address, unless the machines are off. An admin admits a \
         user or token with: wharf user set NAME --allow ADDRESS, or wharf auth token reset NAME --allow ADDRESS. A cloud's \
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
        use UnreachableKind::{Blocked, Refused, UnknownName};
        for (kinds, expected) in [
            (&[Blocked, Blocked][..], "A firewall probably"),
            (&[Refused, Blocked], "controller is probably stopped"),
            (&[UnknownName], "DNS"),
        ] {
            // The words of the operating system do not matter.
            let create = |kind: &UnreachableKind| DialError::Unreachable {
                address: "a:1".to_owned(),
                reason: "refused".to_owned(),
                kind: *kind,
            };
            let advice = explain_unreachable(&Vec::from_iter(kinds.iter().map(create))).unwrap();
            assert!(advice.contains(expected), "{kinds:?}: {advice}");
        }
        assert_eq!(explain_unreachable(&[DialError::OtherCluster { address: "a:1".to_owned() }]), None);
    }
}
