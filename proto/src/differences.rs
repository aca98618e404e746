//! Differences in messages. A message has them twice: as values, and as texts for users' scripts. The texts
//! are always made from the values.

use crate::{
    stored_texts_of_changes::parse_difference,
    v1::{self, PlanStackResponse},
};
use std::fmt;
use wharf_model::keywords::Keyword;
use wharf_replicated::diff::Difference;
use wharf_units::text::escape_value;

pub use wharf_replicated::diff::{DifferenceKind, Disclosure};

impl From<Difference> for v1::Difference {
    fn from(difference: Difference) -> Self {
        let Difference { setting, kind, before, after, is_sensitive } = difference;
        v1::Difference { setting, kind: kind.keyword().to_owned(), before, after, is_sensitive, builds: None }
    }
}

impl From<&v1::Difference> for Difference {
    fn from(difference: &v1::Difference) -> Self {
        Difference {
            setting: difference.setting.clone(),
            kind: difference.read_kind(),
            before: difference.before.clone(),
            after: difference.after.clone(),
            is_sensitive: difference.is_sensitive,
        }
    }
}

impl v1::Difference {
    /// Returns the kind. A kind of a later version counts as a change.
    #[must_use]
    pub fn read_kind(&self) -> DifferenceKind {
        DifferenceKind::from_keyword(&self.kind).unwrap_or(DifferenceKind::Changed)
    }

    /// Returns whether its values were left out, and would be shown on request.
    #[must_use]
    pub fn has_hidden_values(&self) -> bool {
        self.is_sensitive && self.before.is_none() && self.after.is_none()
    }
}

impl v1::TemplateVersion {
    /// Returns the values that a plan hides, because they may contain a variable's value.
    pub fn list_sensitive_values(&mut self) -> Vec<&mut String> {
        let Some(container) = self.template.as_mut().and_then(|template| template.container.as_mut()) else {
            return Vec::new();
        };
        let hooks = container.hooks.iter_mut().flat_map(|hooks| {
            hooks.post_start.iter_mut().chain(&mut hooks.pre_stop).chain(&mut hooks.pre_start)
        });
        let commands = container.entrypoint.iter_mut().chain(&mut container.command);
        hooks
            .flat_map(|hook| hook.environment.values_mut().chain(&mut hook.command))
            .chain(commands.flat_map(|command| &mut command.items))
            .chain(container.healthcheck.iter_mut().flat_map(|check| check.test.iter_mut().skip(1)))
            .chain(container.logging.iter_mut().flat_map(|logging| logging.options.values_mut()))
            .chain(container.environment.values_mut())
            .chain(container.labels.values_mut())
            .chain(container.annotations.values_mut())
            .collect()
    }
}

impl fmt::Display for v1::Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.builds, &self.after) {
            (Some(v1::BuildChange { before, after }), Some(image)) => {
                let text = match self.before.as_ref().filter(|earlier| *earlier != image) {
                    Some(earlier) => format!("{earlier} {before} -> {image} {after} (another build)"),
                    None => format!("{image} {before} -> {after}"),
                };
                f.write_str(&escape_value(&format!("{}: {text}", self.setting)))
            }
            _ => fmt::Display::fmt(&Difference::from(self), f),
        }
    }
}

/// Removes the values that `disclosure` does not cover from `settings`, and replaces `texts` with the texts
/// of the result. Old stored records have only texts, from which `settings` is filled first.
pub fn disclose(settings: &mut Vec<v1::Difference>, texts: &mut Vec<String>, disclosure: Disclosure) {
    if settings.is_empty() {
        settings.extend(texts.iter().map(|text| v1::Difference::from(parse_difference(text))));
    }
    for difference in settings.iter_mut().filter(|difference| !disclosure.shows(difference.is_sensitive)) {
        difference.before = None;
        difference.after = None;
        difference.builds = None;
    }
    settings.dedup();
    *texts = settings.iter().map(ToString::to_string).collect();
}

impl PlanStackResponse {
    /// Removes the values that `disclosure` does not cover from all differences, and writes their texts.
    pub fn disclose(&mut self, disclosure: Disclosure) {
        for change in &mut self.changes {
            disclose(&mut change.settings, &mut change.differences, disclosure);
        }
        for object in &mut self.objects {
            disclose(&mut object.settings, &mut object.differences, disclosure);
        }
    }
}
