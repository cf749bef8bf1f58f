//! Reports the entries in the user's defaults, options and recipe that have no effect.

use std::collections::BTreeSet;

use chancery_admin::{Failure, Notes, plain::plain};
use chancery_supervisor::outside::matches;

use crate::{Request, plan::Plan};

impl Request<'_> {
    /// The configuration entries that may have no effect, and so may need a warning: the `hide`
    /// patterns in the user's defaults, and the recipe's obsolete keys. Each is checked once per
    /// plan.
    pub(crate) fn checked_entries(&self) -> impl Iterator<Item = String> {
        let patterns = self.set_up.isolation.optional_patterns.iter();
        let keys = self.recipe.obsolete_keys().into_iter();
        (patterns.map(|it| it.0.clone())).chain(keys.map(str::to_owned))
    }

    /// Returns a warning for each `hide` pattern that matches no file, and for each obsolete recipe
    /// key. Skips the entries in `checked`.
    pub(crate) fn without_effect(&self, checked: &BTreeSet<String>) -> BTreeSet<String> {
        let isolation = &self.set_up.isolation;
        let here = std::env::current_dir().unwrap_or_default();
        let patterns = (isolation.hidden_patterns.iter()).chain(&isolation.optional_patterns);
        // A `hide` pattern from the user's defaults appears in `patterns` for both the current
        // directory and the project's root. Do not warn if it matches a file in either.
        let has_match = |text: &String| {
            (patterns.clone()).any(|it| it.0 == *text && !matches(&here.join(&it.1)).is_empty())
        };
        let unmatched = (patterns.clone().map(|it| &it.0))
            .filter(|it| !it.starts_with('!') && !checked.contains(*it) && !has_match(it));
        let unmatched = unmatched.map(|text| match text.contains('/') {
            true => format!("`{text}` matches no file, so it hides nothing"),
            false => format!(
                "`{text}` matches no file, so it hides nothing. For subdirectories, write `**/{text}`"
            ),
        });
        let keys = self.recipe.obsolete_keys().into_iter();
        let keys = (keys.filter(|it| !checked.contains(*it)))
            .map(|it| format!("`{it}` in your recipe is obsolete. Delete it"));
        unmatched.chain(keys).collect()
    }

    /// Warns once about each default `hide` pattern that matches no file, and each obsolete recipe
    /// key, that the user has added since confirming the plan.
    pub(crate) fn report_without_effect(
        &self,
        plan: &mut Plan,
        notes: Notes,
    ) -> Result<(), Failure> {
        let is_new =
            |checked: &BTreeSet<_>| self.checked_entries().any(|it| !checked.contains(&it));
        let Some(shown) = plan.shown.as_mut().filter(|it| is_new(&it.checked)) else {
            return Ok(());
        };
        // Skip the `--hide` patterns: the sandbox already warns about them.
        let mut known = shown.checked.clone();
        known.extend((self.set_up.isolation.hidden_patterns.iter()).map(|it| it.0.clone()));
        for sentence in self.without_effect(&known) {
            notes.note_always(&format!("warning: {}", plain(&sentence)));
        }
        shown.checked.extend(self.checked_entries());
        plan.save()
    }
}
