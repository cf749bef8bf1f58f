//! The layout that all pages share: navigation, the operator's identity and the cluster's health.

use std::sync::Arc;

use askama::Template;
use axum::{
    extract::State,
    response::{IntoResponse, Response},
};
use chancery_client::v1::Role;
use http::StatusCode;

use super::{Context, page};
use crate::{
    problem::Problem,
    pulse::{Level, Nodes, Who, role_name},
    table::Table,
    text::now,
};

/// The paths and titles of the pages in the navigation bar.
const PAGES: [(&str, &str); 11] = [
    ("/", "Overview"),
    ("/agents", "Agents"),
    ("/owners", "Owners"),
    ("/people", "People"),
    ("/services", "Services"),
    ("/connections", "Connections"),
    ("/budgets", "Budgets"),
    ("/calls", "Calls"),
    ("/nodes", "Nodes"),
    ("/approvals", "Approvals"),
    ("/audit", "Audit log"),
];

/// The pages that a person may read.
const PAGES_OF_PERSON: [&str; 3] = ["/budgets", "/calls", "/approvals"];

/// The parts that all pages have.
pub(super) struct Frame {
    pub(super) title: String,
    pub(super) nodes: Nodes,
    pub(super) who: Who,
    /// The error from looking up the operator's identity.
    pub(super) stranger: Option<Problem>,
    /// The actions that are waiting for the cluster, with their numbers.
    pub(super) waiting: Vec<(u64, String)>,
    /// The auto-refresh interval in seconds; 0 disables it, for pages with forms.
    pub(super) refresh: u8,
    /// When the page was made, in seconds since the Unix epoch.
    pub(super) now: u64,
}

impl Context {
    pub(super) async fn frame(&self, title: impl Into<String>) -> Frame {
        let beat = self.pulse.beat().await;
        let (nodes, who) = match beat.as_deref() {
            Some(beat) => (beat.nodes.clone(), beat.who.clone()),
            None => (Nodes::unknown(), Ok(Who::default())),
        };
        // If no node responds, the health summary already shows that.
        let is_known = nodes.level == Level::Fault;
        Frame {
            title: title.into(),
            stranger: who.as_ref().err().filter(|_| !is_known).cloned(),
            who: who.unwrap_or_default(),
            nodes,
            waiting: self.actions.waiting(),
            refresh: 5,
            now: now(),
        }
    }
}

impl Frame {
    pub(super) fn still(self) -> Self {
        Self { refresh: 0, ..self }
    }

    /// Whether the operator may throttle, suspend and resume agents, and close findings.
    pub(super) fn may_respond(&self) -> bool {
        self.who.is(Role::Responder)
    }

    /// Whether the operator may add grants and raise budgets.
    pub(super) fn may_register(&self) -> bool {
        self.who.is(Role::Registrar)
    }

    /// Whether the operator may read the audit log.
    pub(super) fn may_audit(&self) -> bool {
        self.who.is(Role::Auditor)
    }

    /// Whether the operator may approve or decline some pending changes.
    pub(super) fn may_approve(&self) -> bool {
        self.who.is(Role::Registrar) || self.who.is(Role::Keeper)
    }

    /// A denial message if the operator may not list operators or services; otherwise `None`.
    pub(super) fn cannot_list(&self, principals: &str) -> Option<String> {
        let what = format!("list {principals}");
        (!self.may_approve() && !self.may_audit())
            .then(|| self.lacks(&what, "registrar, admin or auditor"))
    }

    /// A denial message if the role is limited to owners other than these; else `None`.
    pub(super) fn outside_team(&self, role: Role, owners: &[String]) -> Option<String> {
        let team = self.who.team(role);
        (!team.is_empty() && !owners.iter().any(|owner| team.contains(owner))).then(|| {
            format!(
                "Your {} role is limited to the agents of {}, so you cannot act on this one.",
                role_name(role),
                team.join(", ")
            )
        })
    }

    /// The SPIFFE ID for a name that somebody typed, which may be only its path.
    pub(super) fn spiffe_id(&self, name: &str) -> String {
        match name.is_empty() || name.starts_with("spiffe://") {
            true => name.to_owned(),
            false => format!("spiffe://{}/{name}", self.who.trust_domain),
        }
    }

    /// The path and title of each page in the navigation bar, and whether it is this page.
    pub(super) fn navigation(&self) -> impl Iterator<Item = (&'static str, &'static str, bool)> {
        (PAGES.into_iter())
            .filter(|(path, _)| !self.who.is_person() || PAGES_OF_PERSON.contains(path))
            .map(|(path, title)| (path, title, title == self.title))
    }

    /// The message that tells the operator that they need `role` to do `what`.
    pub(super) fn lacks(&self, what: &str, role: &str) -> String {
        match self.who.name.as_str() {
            "" => format!("The console has not confirmed your identity yet, so you cannot {what}."),
            name => format!(
                "You need the {role} role to {what}. You are {name} ({}). An admin can give you \
                 the role.",
                self.who.roles()
            ),
        }
    }
}

/// A short message page, which can be shown without a session.
#[derive(Template)]
#[template(path = "message.html")]
pub(crate) struct Message {
    title: &'static str,
    text: String,
    /// Whether the page navigates to the start page automatically.
    goes_on: bool,
}

impl Message {
    pub(crate) const fn refusal(text: String) -> Self {
        Self {
            title: "Request refused",
            text,
            goes_on: false,
        }
    }

    pub(crate) fn closed() -> Self {
        Self {
            title: "This browser is not signed in",
            text:
                "Each sign-in link is single-use. To get a new link, press Enter in the terminal \
                 that runs “chancery console”."
                    .to_owned(),
            goes_on: false,
        }
    }

    pub(crate) fn welcome() -> Self {
        Self {
            title: "Welcome",
            text: "Opening the console…".to_owned(),
            goes_on: true,
        }
    }
}

impl IntoResponse for Message {
    fn into_response(self) -> Response {
        page(StatusCode::OK, &self)
    }
}

/// A page that consists of tables, each with an optional heading.
#[derive(Template)]
#[template(path = "tables.html")]
pub(super) struct Tables {
    frame: Frame,
    introduction: String,
    tables: Vec<(&'static str, Table)>,
}

impl Tables {
    pub(super) fn page(
        frame: Frame,
        introduction: impl Into<String>,
        tables: Vec<(&'static str, Table)>,
    ) -> Response {
        let view = Self {
            frame,
            introduction: introduction.into(),
            tables,
        };
        page(StatusCode::OK, &view)
    }

    pub(super) fn one(
        frame: Frame,
        introduction: impl Into<String>,
        table: Result<Table, Problem>,
    ) -> Response {
        let table = table.unwrap_or_else(Table::from);
        Self::page(frame, introduction, vec![("", table)])
    }
}

/// An error page, which shows only a problem within the shared layout.
#[derive(Template)]
#[template(path = "nothing.html")]
pub(super) struct Nothing {
    pub(super) frame: Frame,
    pub(super) problem: Problem,
}

pub(super) async fn nothing_there(State(context): State<Arc<Context>>) -> Response {
    let nothing = Nothing {
        frame: context.frame("Page not found").await.still(),
        problem: Problem::new(
            "There is no such page.",
            "Use the links at the top of the page.",
        ),
    };
    page(StatusCode::NOT_FOUND, &nothing)
}
