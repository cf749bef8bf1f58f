//! Searches the records by agent, owner, audience, time and token id.

use std::{io, ops::ControlFlow, path::Path};

use chancery_credential::{KeyThumbprint, NodeNumber, Revision, TokenId};

use super::{
    Damage, Gap, Network, SegmentState,
    format::{NameKind, Names, Record, Scope, SegmentHeader, scopes_hash},
    read::SegmentReader,
    walk::{Visitor, walk},
};

/// What to search for. A record has to match every field that is set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Filter {
    /// The subject, or an actor that acts for it: its SPIFFE ID, or the path of that alone.
    pub agent: Option<String>,
    /// One of the agent's owners.
    pub owner: Option<String>,
    /// The token's audience.
    pub audience: Option<String>,
    /// Issued at or after this, in seconds since the Unix epoch.
    pub since: Option<u64>,
    /// Issued at or before this, in seconds since the Unix epoch.
    pub until: Option<u64>,
    /// The token's id.
    pub token: Option<TokenId>,
    /// Matches the token with this id, and all tokens derived from it.
    pub derived_from: Option<TokenId>,
    /// Matches only tokens that are in a status list.
    pub listed: bool,
}

/// A token that was minted, as its record describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// The token's id.
    pub id: TokenId,
    /// The node that minted it.
    pub node: NodeNumber,
    /// The segment that has the record.
    pub segment: u64,
    /// The token's subject.
    pub subject: String,
    /// The agents that act for the subject, the outermost first.
    pub actors: Vec<String>,
    /// The key that authenticated the request for the token.
    pub key: KeyThumbprint,
    /// The owners who are accountable for the subject.
    pub owners: Vec<String>,
    /// The service that the token is for.
    pub audience: String,
    /// The grant sets under which it was minted.
    pub grant_sets: Vec<String>,
    /// The tokens it was derived from.
    pub ancestors: Vec<TokenId>,
    /// The token's `scope` claim; `None` if it is longer than 1 KiB, or the record has format 1.
    pub scope: Option<String>,
    /// SHA-256 of its `scope` claim.
    pub scope_sha256: [u8; 32],
    /// The audience of the grant that allowed the token; `None` if no grant was needed, or the
    /// record has format 1.
    pub grant: Option<String>,
    /// The network that the request came from.
    pub network: Option<Network>,
    /// The revision at which the token was minted.
    pub revision: Revision,
    /// When the token was issued, in seconds since the Unix epoch.
    pub issued_at: u64,
    /// When the token expires, in seconds since the Unix epoch.
    pub expires_at: u64,
    /// Whether the token is bound to a certificate or key, so that using it requires proof of
    /// possession.
    pub bound: bool,
    /// Whether the token is in a status list. Its id encodes the index.
    pub listed: bool,
}

/// Passes every record that matches the filter to `found`, in the order of the chain, until `found`
/// returns `Break`. Only the names of one segment and one frame are in memory at a time. Each
/// record passed was checked against the chain up to there. A segment that cannot have a match is
/// not read.
///
/// # Errors
/// When the directory or a file cannot be read, or there are no segments.
pub fn find(
    directory: &Path,
    filter: &Filter,
    found: &mut dyn FnMut(Found) -> ControlFlow<()>,
) -> io::Result<Vec<Damage>> {
    let mut search = Search { filter, found };
    walk(directory, &mut search).map(|walked| walked.damage)
}

struct Search<'a> {
    filter: &'a Filter,
    found: &'a mut dyn FnMut(Found) -> ControlFlow<()>,
}

impl Visitor for Search<'_> {
    /// Whether a segment's issue times, which the next header records, overlap the filter's period.
    /// The segment's start time is not used, because the clock may have been set back.
    fn wants(&self, _header: &SegmentHeader, next: Option<&SegmentHeader>) -> bool {
        let (since, until) = (self.filter.since, self.filter.until);
        next.is_none_or(|next| next.previous.issued.overlaps(since, until))
    }

    fn records(&mut self, reader: &SegmentReader) -> ControlFlow<()> {
        for record in reader.records() {
            if self.filter.matches(&record, reader.names())
                && let Some(found) = Found::from_record(&record, reader)
            {
                (self.found)(found)?;
            }
        }
        ControlFlow::Continue(())
    }

    fn gap(&mut self, _segment: u64, _gap: Gap) {}

    fn ended(&mut self, _reader: &SegmentReader, _state: SegmentState) {}
}

impl Filter {
    /// Whether a record matches every field that is set.
    fn matches(&self, record: &Record, names: &Names) -> bool {
        let texts = |kind, list| names.texts(kind, list).unwrap_or_default();
        let agent = |sought: &String| {
            let subject = names.text(NameKind::Agent, record.subject);
            let mut agents = subject
                .into_iter()
                .chain(texts(NameKind::Agent, record.actors));
            agents.any(|agent| is_agent(agent, sought))
        };
        let owner =
            |sought: &String| texts(NameKind::Owner, record.owners).contains(&sought.as_str());
        let audience =
            |sought: &String| names.text(NameKind::Audience, record.audience) == Some(sought);
        let derived = |token| {
            let ancestors = || names.tokens(record.ancestors).unwrap_or_default();
            token == record.id || ancestors().contains(&token)
        };
        (record.listed || !self.listed)
            && self.since.is_none_or(|since| since <= record.issued_at)
            && self.until.is_none_or(|until| record.issued_at <= until)
            && self.token.is_none_or(|token| token == record.id)
            && self.derived_from.is_none_or(derived)
            && self.agent.as_ref().is_none_or(agent)
            && self.owner.as_ref().is_none_or(owner)
            && self.audience.as_ref().is_none_or(audience)
    }
}

/// Whether `sought` is the agent's SPIFFE ID, or the ID's path with its leading slash.
#[must_use]
pub fn is_agent(agent: &str, sought: &str) -> bool {
    let in_domain = || agent.strip_prefix("spiffe://")?.split_once('/');
    let path = sought.strip_prefix('/');
    agent == sought || path.is_some_and(|path| in_domain().is_some_and(|(_, of)| of == path))
}

impl Found {
    pub(super) fn from_record<R: io::Read>(
        record: &Record,
        reader: &SegmentReader<R>,
    ) -> Option<Self> {
        let names = reader.names();
        let scope = match record.scope {
            Scope::Named(number) => names.text(NameKind::Scopes, number),
            Scope::Hashed(_) => None,
        };
        let scope_sha256 = match (record.scope, scope) {
            (Scope::Hashed(hash), _) => hash,
            (_, Some(scope)) => scopes_hash(scope),
            (Scope::Named(number), None) => names.scopes_hash(number)?,
        };
        Some(Self {
            id: record.id,
            node: reader.header().node,
            segment: reader.header().segment,
            subject: names.text(NameKind::Agent, record.subject)?.to_owned(),
            actors: texts(names, NameKind::Agent, record.actors)?,
            key: names.key(record.key)?,
            owners: texts(names, NameKind::Owner, record.owners)?,
            audience: names.text(NameKind::Audience, record.audience)?.to_owned(),
            grant_sets: texts(names, NameKind::GrantSet, record.grant_sets)?,
            ancestors: names.tokens(record.ancestors)?,
            scope: scope.map(str::to_owned),
            scope_sha256,
            grant: names.text(NameKind::Grant, record.grant).map(str::to_owned),
            network: names.network(record.network),
            revision: record.rev,
            issued_at: record.issued_at,
            expires_at: record.issued_at.saturating_add(u64::from(record.lifetime)),
            bound: record.bound,
            listed: record.listed,
        })
    }
}

fn texts(names: &Names, kind: NameKind, list: u32) -> Option<Vec<String>> {
    let texts = names.texts(kind, list)?;
    Some(texts.into_iter().map(str::to_owned).collect())
}
