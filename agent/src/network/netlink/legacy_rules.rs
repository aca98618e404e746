//! Only for upgrades: replaces the routing rules for replies that agents added up to feature level 6.
//!
//! These rules send the replies to connections that another node has forwarded back through that node. They
//! select replies by a mark that the packet filter sets. `reply_routes.rs` describes the current rules.

use rtnetlink::packet_route::rule::{RuleAttribute, RuleMessage};

use super::{Entry, Netlink, ReplyRule, RuleKind, ignore_missing};
use crate::network::NetworkError;

/// Priorities of the `Skip`, `Node` and `End` rules that agents added up to feature level 6. These rules
/// expect other packet marks than the current rules.
const LEGACY_PRIORITIES: [u32; 3] = [7480, 7481, 7482];

/// Mask of the marks in the rules with these priorities.
const LEGACY_MASK: u32 = 0xffff_0000;

/// Rules of an agent of an earlier version.
#[derive(Debug, Default)]
pub(in crate::network) struct LegacyRules(Vec<RuleMessage>);

impl Netlink {
    /// Adds the equivalent current rule for each legacy rule, and returns the legacy rules, which stay in
    /// place.
    ///
    /// Both sets of rules use the same routing tables, so replies with either mark find their way. No reply
    /// is lost if the caller then switches the packet filter to the current marks, and only afterwards calls
    /// [`Netlink::remove_legacy_rules`].
    pub(in crate::network) async fn migrate_legacy_rules(&self) -> Result<LegacyRules, NetworkError> {
        let [skip_priority, node_priority, end_priority] = LEGACY_PRIORITIES.map(RuleAttribute::Priority);
        let mut legacy_rules = Vec::new();
        for listed in self.list_rules().await? {
            let Some(current_rule) = ReplyRule::guess_from_action(&listed) else { continue };
            let has = |attribute: &RuleAttribute| listed.attributes.contains(attribute);
            let is_legacy = match current_rule.kind {
                RuleKind::End => has(&end_priority),
                RuleKind::Skip => has(&skip_priority) && has(&RuleAttribute::FwMask(LEGACY_MASK)),
                RuleKind::Node(_) => has(&node_priority),
            };
            if is_legacy {
                self.add_entry(Entry::Rule(current_rule)).await?;
                legacy_rules.push(listed);
            }
        }
        Ok(LegacyRules(legacy_rules))
    }

    /// Removes the rules that [`Netlink::migrate_legacy_rules`] has found.
    pub(in crate::network) async fn remove_legacy_rules(
        &self,
        rules: LegacyRules,
    ) -> Result<(), NetworkError> {
        for rule in rules.0 {
            let removed = self.handle.rule().del(rule).execute().await;
            ignore_missing(removed, "remove a routing rule of an earlier version")?;
        }
        Ok(())
    }
}
