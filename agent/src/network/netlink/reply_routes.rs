//! Policy routing for replies to connections that another node accepted on a published port. That node forwards them
//! without changing the client's address. A direct reply would come from an address that the client does not know, so
//! each such node has its own packet mark, and replies with this mark go back through that node.

use std::net::IpAddr;

use rtnetlink::packet_route::AddressFamily;
use rtnetlink::packet_route::route::RouteAttribute;
use rtnetlink::packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};

use super::routes::build_gateway_route;
use super::{Netlink, failed, has_errno, ignore_missing};
use crate::network::NetworkError;
use crate::network::address::Cidr;

/// Number of the first routing table for replies, "WH" in ASCII. The upper 16 bits of a packet mark are added to it.
const FIRST_TABLE: u32 = 0x5748_0000;
/// Priority of the rules for replies, which come before the rule for the main table. One more rule before and one after
/// the rules for replies let all unmarked packets skip them.
pub(in crate::network) const REPLY_RULE_PRIORITY: u32 = 7481;

impl Netlink {
    /// Routes replies with this mark to another node. `mask` selects the bits of a packet mark that are compared with
    /// `mark`. `node` is the other node's address in the ingress network, which carries connections to published ports.
    /// `device_index` belongs to this network's VXLAN device.
    pub(in crate::network) async fn add_reply_route(
        &self,
        mark: u32,
        mask: u32,
        device_index: u32,
        node: IpAddr,
    ) -> Result<(), NetworkError> {
        let mut route = build_gateway_route(Cidr::default_route(node), node, device_index);
        route.attributes.push(RouteAttribute::Table(calculate_reply_table(mark)));
        self.replace_route(route, "the route of replies").await?;
        self.add_rule(build_reply_rule(mark, mask, node), "add a rule for replies").await
    }

    /// Adds a rule, unless an earlier agent has added it.
    async fn add_rule(&self, message: RuleMessage, action: &str) -> Result<(), NetworkError> {
        let mut rule = self.handle.rule().add();
        *rule.message_mut() = message;
        match rule.execute().await {
            Err(error) if !has_errno(&error, libc::EEXIST) => Err(failed(action)(error)),
            _ => Ok(()),
        }
    }

    /// Removes the rule that [`Netlink::add_reply_route`] added. Its route is deleted with the VXLAN device, or
    /// replaced.
    pub(in crate::network) async fn remove_reply_rule(
        &self,
        mark: u32,
        mask: u32,
        node: IpAddr,
    ) -> Result<(), NetworkError> {
        let removed = self.handle.rule().del(build_reply_rule(mark, mask, node)).execute().await;
        ignore_missing(removed, "remove a rule for replies")
    }

    /// Adds the rules that let packets without a mark skip the rules for replies. Otherwise the kernel would compare
    /// each packet with one rule per node.
    pub(in crate::network) async fn add_skip_rules(&self, mask: u32, ipv6: bool) -> Result<(), NetworkError> {
        for message in build_skip_rules(mask, ipv6) {
            self.add_rule(message, "add a rule that skips those for replies").await?;
        }
        Ok(())
    }

    /// Removes the rules that [`Netlink::add_skip_rules`] added.
    pub(in crate::network) async fn remove_skip_rules(
        &self,
        mask: u32,
        ipv6: bool,
    ) -> Result<(), NetworkError> {
        for message in build_skip_rules(mask, ipv6) {
            let removed = self.handle.rule().del(message).execute().await;
            ignore_missing(removed, "remove a rule that skips those for replies")?;
        }
        Ok(())
    }
}

/// Builds the rule that sends marked replies to the routing table of a node.
fn build_reply_rule(mark: u32, mask: u32, node: IpAddr) -> RuleMessage {
    let marked = [RuleAttribute::FwMark(mark), RuleAttribute::FwMask(mask)];
    let mut rule = build_rule(node.is_ipv6(), REPLY_RULE_PRIORITY, RuleAction::ToTable, marked);
    rule.attributes.push(RuleAttribute::Table(calculate_reply_table(mark)));
    rule
}

/// Builds two rules: the rule after the rules for replies, and the rule before them that makes unmarked packets jump to
/// it.
fn build_skip_rules(mask: u32, ipv6: bool) -> [RuleMessage; 2] {
    const BEFORE: u32 = REPLY_RULE_PRIORITY - 1;
    const AFTER: u32 = REPLY_RULE_PRIORITY + 1;
    let unmarked = [RuleAttribute::FwMark(0), RuleAttribute::FwMask(mask), RuleAttribute::Goto(AFTER)];
    [build_rule(ipv6, AFTER, RuleAction::Nop, []), build_rule(ipv6, BEFORE, RuleAction::Goto, unmarked)]
}

fn build_rule(
    ipv6: bool,
    priority: u32,
    action: RuleAction,
    attributes: impl IntoIterator<Item = RuleAttribute>,
) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = if ipv6 { AddressFamily::Inet6 } else { AddressFamily::Inet };
    rule.header.action = action;
    rule.attributes.push(RuleAttribute::Priority(priority));
    rule.attributes.extend(attributes);
    rule
}

/// Returns the routing table for replies with a mark.
pub(in crate::network) fn calculate_reply_table(mark: u32) -> u32 {
    FIRST_TABLE + (mark >> 16)
}
