//! Decides from the facts of a member whether its address has changed, and which one it has now.
//!
//! The options of its programs have the *advertised* address. If no link has that address, the machine has
//! either lost it, or is behind a NAT gateway that has it. The agent records which address the machine had.

use crate::{
    checks::Finding,
    facts::Facts,
    failure::{Failure, Result},
    firewall::needs::is_private,
    output::advise_wharf,
};
use std::{collections::BTreeSet, net::Ipv4Addr};

/// Change of a machine's address that is not complete yet.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AddressChange {
    pub(super) address: Ipv4Addr,
    /// Addresses that may still be in use for the machine. An interrupted change can leave several.
    pub(super) former: BTreeSet<Ipv4Addr>,
}

impl AddressChange {
    /// Returns the change that the machine `name` needs. `given` is the address that the user has named.
    pub(super) fn find(name: &str, facts: &Facts, given: Option<Ipv4Addr>) -> Result<Option<Self>> {
        let Ok(advertised) = facts.get("advertised").parse::<Ipv4Addr>() else { return Ok(None) };
        let address = match given {
            Some(given) if facts.find("absent_address").is_some() => given,
            None if has_lost_address(facts) => detect_address(name, facts, advertised)?,
            _ => advertised,
        };
        let recorded = facts.list("former_address").filter_map(|text| text.parse::<Ipv4Addr>().ok());
        let former: BTreeSet<Ipv4Addr> = recorded.chain([advertised]).filter(|old| *old != address).collect();
        Ok((!former.is_empty()).then_some(AddressChange { address, former }))
    }

    /// Returns the new address, and then the former ones, as the functions of `address.sh` take them.
    pub(super) fn list_words(&self) -> Vec<String> {
        [&self.address].into_iter().chain(&self.former).map(ToString::to_string).collect()
    }

    pub(super) fn format_former(&self) -> String {
        Vec::from_iter(self.former.iter().map(ToString::to_string)).join(", ")
    }

    /// Returns whether `address`, with or without a port, is a former address.
    pub(super) fn has_replaced(&self, address: &str) -> bool {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        host.parse::<Ipv4Addr>().is_ok_and(|host| self.former.contains(&host))
    }
}

fn has_lost_address(facts: &Facts) -> bool {
    facts.find("absent_address").is_some_and(|address| facts.has("had_address", address))
}

/// Returns the address that replaces `lost`.
fn detect_address(name: &str, facts: &Facts, lost: Ipv4Addr) -> Result<Ipv4Addr> {
    match facts.get("address").parse::<Ipv4Addr>() {
        // The private address may be that of a VPN, which the cluster's packets must not leave unasked.
        Ok(found) if is_private(lost) && !is_private(found) => Err(Failure::usage(format!(
            "{name}: it no longer has the private address {lost}, and would use the public address {found}; \
             restore its private network, or confirm the change with --address {found}"
        ))),
        Ok(found) => Ok(found),
        Err(_) => Err(Failure::usage(format!(
            "{name}: it no longer has the address {lost}; restore it, or name the new one with --address"
        ))),
    }
}

/// Checks that a member has the address with which its programs run.
pub(super) fn check_address_change(name: &str, facts: &Facts) -> Option<Finding> {
    let text = match AddressChange::find(name, facts, /* given */ None) {
        Ok(change) => {
            let change = change?;
            format!(
                "its address has changed from {} to {}; to update the cluster, run on your computer: {}",
                change.format_former(),
                change.address,
                advise_wharf(["machine", "add", &format!("USER@{}", change.address)])
            )
        }
        Err(_) => format!(
            "it no longer has the address {}; restore it, or run: {}",
            facts.get("advertised"),
            advise_wharf(["machine", "add", "USER@HOST", "--address", "IP"])
        ),
    };
    Some(Finding::problem(name, &text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lost_address_is_replaced_unasked() {
        let absent = "absent_address=10.0.0.1";
        let lost = "absent_address=10.0.0.1 had_address=10.0.0.1";
        for (facts, given, expected) in [
            ("had_address=10.0.0.1".to_owned(), "", ""),
            ("had_address=10.0.0.1".to_owned(), "10.0.0.9", ""),
            (lost.to_owned(), "", "10.0.0.2 10.0.0.1"),
            (lost.to_owned(), "10.0.0.9", "10.0.0.9 10.0.0.1"),
            // A NAT gateway has the address.
            (absent.to_owned(), "", ""),
            (absent.to_owned(), "10.0.0.1", ""),
            (absent.to_owned(), "10.0.0.9", "10.0.0.9 10.0.0.1"),
            // A VPN may be down.
            (format!("{lost} address=192.0.2.1"), "", "refused"),
            (format!("{lost} address=192.0.2.1"), "192.0.2.1", "192.0.2.1 10.0.0.1"),
            (format!("{lost} address="), "", "refused"),
            // An earlier change was interrupted.
            ("former_address=10.0.0.7".to_owned(), "", "10.0.0.1 10.0.0.7"),
            (format!("{lost} former_address=10.0.0.7"), "", "10.0.0.2 10.0.0.1 10.0.0.7"),
            (format!("{lost} former_address=10.0.0.2"), "", "10.0.0.2 10.0.0.1"),
        ] {
            let lines = format!("{facts} advertised=10.0.0.1 address=10.0.0.2").replace(' ', "\n");
            let found = match AddressChange::find("m", &Facts::example(&lines, &[]), given.parse().ok()) {
                Ok(change) => change.map(|change| change.list_words().join(" ")).unwrap_or_default(),
                Err(_) => "refused".to_owned(),
            };
            assert_eq!(found, expected, "{facts}, --address {given}");
        }
    }
}
