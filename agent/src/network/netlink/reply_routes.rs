//! Policy routing for replies to connections that another node accepted on a published port.
//!
//! That node forwards the connection to a task on this node without changing the client's address. A direct
//! reply would come from an address that the client does not know, so the reply must go back through that
//! node. For this, each node has a number, its *position* in the ingress network. The packet filter marks
//! replies with that number, and a routing rule selects a table whose default route leads to that node:
//!
//! ```text
//! 747  not marked as a reply   goto 749              Skip
//! 748  mark of node N          lookup table of N     Node(N), one rule per node
//! 749  nop                                           End
//! ```

use std::fmt;

use rtnetlink::IpVersion;
use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::RouteProtocol;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::{Netlink, has_errno, ignore_missing};
use crate::network::NetworkError;
use crate::network::sysctl::supports_ipv6;

/// Number of the first routing table for replies, "WH" in ASCII. The position of a node is added to it.
const FIRST_TABLE: u32 = 0x5748_0000;
/// Packet mark of replies, "W" in ASCII. The position of a node is added to it.
pub(in crate::network) const REPLY_MARK: u32 = 0x5700_0000;
/// Bits of a packet mark that the rules compare. Bits 16 to 23 are left out, because Tailscale uses them.
const REPLY_MASK: u32 = 0xff00_ffff;
/// Bits of a packet mark that the `Skip` rule tests. They are all 0 in nearly every packet that is not a
/// reply.
const SKIP_MASK: u32 = 0xff00_0000;
/// Priority of the rules for replies. It is low, so that they come before the rules with which VPNs capture
/// all packets to their peers. Tailscale's rules, for example, begin at 5210.
const PRIORITY: u32 = 748;

/// Routing rule for IPv4 or IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) struct ReplyRule {
    pub(in crate::network) kind: RuleKind,
    pub(in crate::network) ipv6: bool,
}

/// Purpose of a [`ReplyRule`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::network) enum RuleKind {
    /// Follows the rules for replies, and does nothing.
    End,
    /// Makes other packets jump to `End`. Otherwise the kernel would compare each packet with one rule per
    /// node.
    Skip,
    /// Sends replies to the routing table of the node with this position in the ingress network.
    Node(u16),
}

impl ReplyRule {
    /// Returns the rules that surround the rules for nodes.
    pub(in crate::network) fn list_skip_rules(ipv6: bool) -> [ReplyRule; 2] {
        [RuleKind::End, RuleKind::Skip].map(|kind| ReplyRule { kind, ipv6 })
    }

    fn priority(self) -> u32 {
        match self.kind {
            RuleKind::Skip => PRIORITY - 1,
            RuleKind::Node(_) => PRIORITY,
            RuleKind::End => PRIORITY + 1,
        }
    }

    /// Returns the command of `ip` that adds the rule.
    pub(in crate::network) fn format_command(self) -> String {
        let effect = match self.kind {
            RuleKind::End => "nop".to_owned(),
            RuleKind::Skip => format!("fwmark 0/{SKIP_MASK:#x} goto {}", PRIORITY + 1),
            RuleKind::Node(position) => {
                let mark = REPLY_MARK + u32::from(position);
                let table = calculate_reply_table(position);
                format!("fwmark {mark:#x}/{REPLY_MASK:#x} table {table}")
            }
        };
        let family = if self.ipv6 { "-6" } else { "-4" };
        format!("ip {family} rule add {effect} priority {} protocol kernel", self.priority())
    }

    fn build_message(self) -> RuleMessage {
        use RuleAttribute::{FwMark, FwMask, Goto, Priority, Protocol, Table};
        let mut rule = RuleMessage::default();
        rule.header.family = if self.ipv6 { AddressFamily::Inet6 } else { AddressFamily::Inet };
        (rule.header.action, rule.attributes) = match self.kind {
            RuleKind::End => (RuleAction::Nop, Vec::new()),
            // A rule with a mask but no `FwMark` matches the packets whose masked bits are all 0.
            RuleKind::Skip => (RuleAction::Goto, vec![FwMask(SKIP_MASK), Goto(PRIORITY + 1)]),
            RuleKind::Node(position) => {
                let mark = REPLY_MARK + u32::from(position);
                let table = calculate_reply_table(position);
                (RuleAction::ToTable, vec![FwMark(mark), FwMask(REPLY_MASK), Table(table)])
            }
        };
        // systemd-networkd deletes all rules of other programs, except those with this protocol.
        rule.attributes.extend([Priority(self.priority()), Protocol(RouteProtocol::Kernel)]);
        rule
    }

    /// Returns the rule that the kernel has listed, if it is one of the agent's.
    pub(super) fn from_message(listed: &RuleMessage) -> Option<Self> {
        let rule = Self::guess_from_action(listed)?;
        let built = rule.build_message();
        built.attributes.iter().all(|attribute| listed.attributes.contains(attribute)).then_some(rule)
    }

    /// Returns the agent's rule that has the same action as a listed rule, whatever its priority and mark
    /// are.
    fn guess_from_action(listed: &RuleMessage) -> Option<Self> {
        let find_position = |attribute: &RuleAttribute| match attribute {
            RuleAttribute::Table(table) => u16::try_from(table.checked_sub(FIRST_TABLE)?).ok(),
            _ => None,
        };
        let kind = match listed.header.action {
            RuleAction::Nop => RuleKind::End,
            RuleAction::Goto => RuleKind::Skip,
            RuleAction::ToTable => RuleKind::Node(listed.attributes.iter().find_map(find_position)?),
            _ => return None,
        };
        Some(ReplyRule { kind, ipv6: listed.header.family == AddressFamily::Inet6 })
    }
}

impl fmt::Display for ReplyRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the IPv{} routing rule {}", if self.ipv6 { 6 } else { 4 }, self.priority())?;
        match self.kind {
            RuleKind::Node(position) => write!(f, " for table {}", calculate_reply_table(position)),
            RuleKind::End | RuleKind::Skip => Ok(()),
        }
    }
}

impl Netlink {
    /// Adds a rule, unless it exists.
    pub(super) async fn add_rule(&self, rule: ReplyRule) -> Result<(), rtnetlink::Error> {
        let mut add = self.handle.rule().add();
        *add.message_mut() = rule.build_message();
        add.execute().await.or_else(|error| if has_errno(&error, libc::EEXIST) { Ok(()) } else { Err(error) })
    }

    /// Removes a rule. The route in the node's routing table stays until the VXLAN device is deleted, or
    /// until another route replaces it.
    pub(in crate::network) async fn remove_rule(&self, rule: ReplyRule) -> Result<(), NetworkError> {
        ignore_missing(
            self.handle.rule().del(rule.build_message()).execute().await,
            &format!("remove {rule}"),
        )
    }

    pub(super) async fn list_rules(&self) -> Result<Vec<RuleMessage>, NetworkError> {
        let mut rules =
            self.list("routing rules", || self.handle.rule().get(IpVersion::V4).execute()).await?;
        if supports_ipv6() {
            rules.extend(
                self.list("routing rules", || self.handle.rule().get(IpVersion::V6).execute()).await?,
            );
        }
        Ok(rules)
    }
}

/// Returns the routing table for replies through the node with this position in the ingress network.
pub(in crate::network) fn calculate_reply_table(position: u16) -> u32 {
    FIRST_TABLE + u32::from(position)
}
