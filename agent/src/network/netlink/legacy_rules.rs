//! Only for upgrades: replaces the routing rules for replies that agents added up to feature level 6.

use rtnetlink::packet_route::rule::{RuleAttribute, RuleMessage};

use super::{Entry, Netlink, ReplyRule, RuleKind, ignore_missing};
use crate::network::NetworkError;

/// Priorities of the rules that agents added up to feature level 6. These rules expect other marks.
const LEGACY_PRIORITIES: [u32; 3] = [7480, 7481, 7482];

/// Mask of the marks in the rules with these priorities.
const LEGACY_MASK: u32 = 0xffff_0000;

/// Rules of an agent of an earlier version.
#[derive(Debug, Default)]
pub(in crate::network) struct LegacyRules(Vec<RuleMessage>);

impl Netlink {
    /// Adds the current rule for each rule of an earlier version, and returns the earlier rules. Both use the
    /// same routing tables. So no reply is lost if the packet filter changes its marks before
    /// [`Netlink::remove_legacy_rules`].
    pub(in crate::network) async fn migrate_legacy_rules(&self) -> Result<LegacyRules, NetworkError> {
        let [skip, node, end] = LEGACY_PRIORITIES.map(RuleAttribute::Priority);
        let mut former = Vec::new();
        for listed in self.list_rules().await? {
            let Some(rule) = ReplyRule::guess_from_action(&listed) else { continue };
            let has = |attribute: &RuleAttribute| listed.attributes.contains(attribute);
            let is_former = match rule.kind {
                RuleKind::End => has(&end),
                RuleKind::Skip => has(&skip) && has(&RuleAttribute::FwMask(LEGACY_MASK)),
                RuleKind::Node(_) => has(&node),
            };
            if is_former {
                self.add_entry(Entry::Rule(rule)).await?;
                former.push(listed);
            }
        }
        Ok(LegacyRules(former))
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
