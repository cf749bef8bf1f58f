//! Limits on the size of the state.

/// The newest cluster version that this build knows (`docs/operations/upgrade.md`). A new kind of
/// command or row, and another outcome of an old command, needs a new one.
pub const CLUSTER_VERSION: u32 = 14;
/// Longest reason of a command, in bytes.
pub const MAX_REASON_BYTES: usize = 512;
/// Longest description, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 256;
/// Longest address of a node, in bytes.
pub const MAX_ADDRESS_BYTES: usize = 256;
/// Keys of a principal.
pub const MAX_KEYS: usize = 8;
/// Agents that one command registers, so that no single command does unbounded work.
pub const MAX_AGENTS_AT_ONCE: usize = 256;
/// Owners of an agent. Tokens carry no more.
pub const MAX_AGENT_OWNERS: usize = chancery_credential::MAX_OWNERS;
/// Grant sets of an agent. Tokens carry no more.
pub const MAX_AGENT_GRANT_SETS: usize = chancery_credential::MAX_GRANT_SETS;
/// Grants of an agent, and of a grant set.
pub const MAX_GRANTS: usize = 64;
/// Scope patterns of a grant.
pub const MAX_GRANT_SCOPES: usize = 64;
/// All patterns of an agent's grants, or of a grant set's, in bytes.
pub const MAX_GRANTS_BYTES: usize = 16 * 1_024;
/// Audiences of a service.
pub const MAX_AUDIENCES: usize = 64;
/// Operators that a cluster is created with.
pub const MAX_FIRST_OPERATORS: usize = 16;
/// Operators at any time. The check that an admin is left walks all of them.
pub const MAX_OPERATORS: usize = 4_096;
/// Nodes on record, removed ones included. When the table is full, the node that was removed first
/// makes room.
pub const MAX_NODES: usize = 256;
/// Issuers of a node that have not expired.
pub const MAX_NODE_ISSUERS: usize = 32;
/// Epochs whose issuers have not expired, the newest included. Half of
/// [`MAX_NODE_ISSUERS`], so that rotation leaves a node room to restart.
pub const MAX_LIVE_EPOCHS: usize = 16;
/// How many of these the leader's maintenance uses: the others are for operators in an emergency.
pub const KEPT_EPOCHS: usize = MAX_LIVE_EPOCHS - 2;
/// Revoked tokens of an issuer. Three nodes can then have more than ten million at any time, at
/// about 100 MB for an issuer that has reached the limit.
pub const MAX_REVOKED_TOKENS: usize = 1 << 22;
/// How many of these only operators can fill, so that agents that revoke their own tokens leave
/// room for a responder.
pub const RESERVED_REVOKED_TOKENS: usize = MAX_REVOKED_TOKENS / 8;
/// The longest time for which an enrolment secret can be used: a week, milliseconds.
pub const LONGEST_ENROLMENT_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// The shortest time that an instance lasts after it was last renewed, milliseconds.
pub const SHORTEST_INSTANCE_MS: u64 = 5 * 60 * 1_000;
/// The longest time that an instance lasts after it was last renewed: 90 days, milliseconds.
pub const LONGEST_INSTANCE_MS: u64 = 90 * 24 * 3_600 * 1_000;
/// Instances that one command renews.
pub const MAX_RENEWED_AT_ONCE: usize = 4_096;
/// Audiences that have a record.
pub const MAX_KNOWN_AUDIENCES: usize = 4_096;
/// Platforms whose tokens enrol instances.
pub const MAX_PLATFORMS: usize = 64;
/// Rules of a platform.
pub const MAX_PLATFORM_RULES: usize = 64;
/// Agents that may act for the people of a rule.
pub const MAX_RULE_ACTORS: usize = 16;
/// Claims that a rule compares.
pub const MAX_RULE_CLAIMS: usize = 8;
/// Claims in an enrolment by a platform's token.
pub const MAX_PLATFORM_CLAIMS: usize = 64;
/// Longest name and longest value of a claim, in bytes.
pub const MAX_CLAIM_BYTES: usize = 512;
/// Longest URL, and longest audience, of a platform, in bytes.
pub const MAX_PLATFORM_URL_BYTES: usize = 512;
/// Largest key set, and longest list of certificates, of a platform, in bytes.
pub const MAX_PLATFORM_KEYS_BYTES: usize = 64 * 1_024;
/// Other trust domains whose bundles the cluster has. All bundles together fit into one message of gRPC.
pub const MAX_TRUST_DOMAINS: usize = 64;
/// Largest bundle of a trust domain: its certificates (DER) and keys (JWKS) together, in bytes.
pub const MAX_TRUST_BUNDLE_BYTES: usize = 48 * 1_024;
/// Longest reason for which a bundle is missing, in bytes.
pub const MAX_REFRESH_FAILURE_BYTES: usize = 512;
/// Longest certificate of a certificate authority, in bytes of DER.
pub const MAX_CA_CERTIFICATE_BYTES: usize = 4 * 1_024;
/// Longest revocation list of the workload root, in bytes of DER.
pub const MAX_CRL_BYTES: usize = 1_024 * 1_024;
/// Serial numbers that are kept of an issuing CA's certificates.
pub const MAX_CA_SERIALS: usize = 64;
/// The cluster version from which on issuers can outlive the process that opened them.
pub const LASTING_ISSUERS_SINCE: u32 = 7;
/// The longest that such an issuer stays open, by log time, milliseconds: two days. Its node replaces
/// it after one.
pub const LASTING_ISSUER_MS: u64 = 2 * 24 * 3_600 * 1_000;
/// The cluster version from which on a suspension drops what would get around it later: an agent's
/// enrolment secrets, and changes that wait for a second operator.
pub(crate) const SUSPENSIONS_DROP_SINCE: u32 = 11;
/// The cluster version from which on commands are authorized by their effect (`gains`), and a
/// suspension follows what it covers.
pub const EFFECTS_SINCE: u32 = 12;
/// The cluster version from which on budgets, throttles and pending changes cannot be bypassed
/// (`limits`), and a suspension reaches streams that outlive their tokens.
pub const LIMITS_SINCE: u32 = 14;
/// How long a stream may outlive its token at a gateway that does not authorize it again, in
/// milliseconds: the default of `--max-stream-age`.
pub const LONGEST_STREAM_MS: u64 = 3_600_000;
/// Agents that may have kept their tokens on coming to one owner, at a time. Suspending the owner
/// revokes the tokens of each of them in one command.
pub const MAX_KEPT_TOKEN_LINKS: usize = 1_024;
/// Instances of one pod or job. They are suspended together, in one command.
pub const MAX_WORKLOAD_INSTANCES: usize = 1_024;
/// Templates of an agent: its own, and those that its template was created from.
pub const MAX_TEMPLATES: usize = 3;
/// Senders whose reasons a suspension keeps.
pub const MAX_SUSPENDED_BY: usize = 8;
/// Claims in an enrolment from cluster version 12 on, which includes those that former rules name.
pub const MAX_ENROLMENT_CLAIMS: usize = 1_024;
/// Recorded requests. An id stays for at most two windows.
pub const MAX_REQUESTS: usize = 1 << 20;
/// How many of these only operators and nodes can fill, so that any number of agents leaves room
/// for a responder.
pub const RESERVED_REQUESTS: usize = MAX_REQUESTS / 16;
/// Ended registrations that one command drops.
pub const EXPIRED_REGISTRATIONS: usize = 1_024;
/// How far a request id may lie behind log time, and how far ahead of it,
/// milliseconds.
pub const REQUEST_WINDOW_MS: u64 = 60_000;
/// How far a client's clock may be behind log time for its request still to count as later than the
/// latest change, milliseconds: as much as the clocks of nodes may differ.
pub const ASKED_BEHIND_MS: u64 = 2_000;
/// Unreachable rows that one command drops (old requests, ids of tokens of expired issuers,
/// watermarks below the floor), so that no single command does unbounded work.
pub const SWEPT_ROWS: usize = 4_096;
