//! Decides which package registries a run may reach.

use std::collections::BTreeSet;

use crate::{Request, plan::Plan};

impl Request<'_> {
    /// The hosts of the package registries that `plan` allows. These are the custom registries from
    /// the user's package manager settings, and the public registries. A public registry is left
    /// out if the user's settings replace it with a custom one.
    pub(crate) fn registries<'a>(&'a self, plan: &'a Plan) -> impl Iterator<Item = &'a str> {
        let (tools, shown) = (&self.set_up.tools, plan.shown.as_ref());
        let public = plan
            .registries()
            .filter(move |it| shown.is_none() || !tools.replaced.contains(*it));
        let own = tools.hosts.iter().filter(move |it| {
            !plan.choices.has_no_registries
                && shown.is_some_and(|shown| shown.registry_hosts.contains(*it))
        });
        public.chain(own.map(String::as_str))
    }

    /// Runs the user's package managers to check their registry settings. A public registry is
    /// blocked if a private package could be requested from it. Returns the registry hosts that
    /// remain allowed, and descriptions of how the tools behave differently in the sandbox.
    ///
    /// This is slow, so it is called at startup only when the plan is shown to the user. Other runs
    /// do the check after startup.
    pub(crate) fn ask_tools<'a>(&'a self, plan: &'a Plan) -> (Vec<&'a str>, BTreeSet<String>) {
        let tools = &self.set_up.tools;
        let public = Vec::from_iter(plan.registries().filter(|_| plan.shown.is_some()));
        let (blocked, mut reasons): (Vec<_>, BTreeSet<_>) =
            tools.questions.blocks(&public).into_iter().unzip();
        reasons.extend(tools.questions.remarks());
        let allowed = self.registries(plan).filter(|it| !blocked.contains(it));
        (allowed.collect(), &tools.differences | &reasons)
    }
}
