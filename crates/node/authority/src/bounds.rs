//! Limits on the size of the state.

/// The newest cluster version that this build knows (`docs/operations/upgrade.md`). A new kind of
/// command or row, and another outcome of an old command, needs a new one.
pub const CLUSTER_VERSION: u32 = 27;
/// The oldest cluster version at which this build runs, which is that of the previous release. Data
/// of a lower version is migrated first.
pub const MIN_CLUSTER_VERSION: u32 = 26;
/// Longest reason of a command, in bytes.
pub const MAX_REASON_BYTES: usize = 512;
/// Longest description, in bytes.
pub const MAX_DESCRIPTION_BYTES: usize = 256;
/// Longest address of a node, in bytes.
pub const MAX_ADDRESS_BYTES: usize = 256;
/// Maximum number of keys per principal.
pub const MAX_KEYS: usize = 8;
/// Maximum number of agents that one command registers, which bounds the command's work.
pub const MAX_AGENTS_AT_ONCE: usize = 256;
/// Maximum number of owners per agent, which is as many as a token can carry.
pub const MAX_AGENT_OWNERS: usize = chancery_credential::MAX_OWNERS;
/// Maximum number of grant sets per agent, which is as many as a token can carry.
pub const MAX_AGENT_GRANT_SETS: usize = chancery_credential::MAX_GRANT_SETS;
/// Maximum number of grants per agent or grant set.
pub const MAX_GRANTS: usize = 64;
/// Maximum number of scope patterns of a grant.
pub const MAX_GRANT_SCOPES: usize = 64;
/// Maximum total size in bytes of the patterns in the grants of an agent or a grant set.
pub const MAX_GRANTS_BYTES: usize = 16 * 1_024;
/// Maximum number of audiences of a service.
pub const MAX_AUDIENCES: usize = 64;
/// Maximum number of operators that a cluster is created with.
pub const MAX_FIRST_OPERATORS: usize = 16;
/// Maximum number of operators. It bounds the scan that checks that an admin remains.
pub const MAX_OPERATORS: usize = 4_096;
/// Maximum number of records of permanent nodes, including removed nodes. At this limit, the record
/// of the node that was removed longest ago is dropped to make room.
pub const MAX_NODES: usize = 256;
/// Maximum number of unexpired signing keys per node.
pub const MAX_NODE_SIGNING_KEYS: usize = 32;
/// Maximum number of epochs with unexpired signing keys, including the newest. Half of
/// [`MAX_NODE_SIGNING_KEYS`], so that a node can still register keys after restarts.
pub const MAX_LIVE_EPOCHS: usize = 16;
/// How many of [`MAX_LIVE_EPOCHS`] scheduled rotation may use. The rest are reserved for emergency
/// rotations.
pub const MAX_SCHEDULED_EPOCHS: usize = MAX_LIVE_EPOCHS - 2;
/// Maximum number of revoked token ids per signing key, which take about 100 MB. Three nodes can
/// then have more than ten million.
pub const MAX_REVOKED_TOKENS: usize = 1 << 22;
/// Maximum number of revoked token IDs for one shared signing key. The limit is higher than for a
/// node's own key, because all nodes sign with a shared key.
pub const MAX_SHARED_KEY_REVOKED_TOKENS: usize = 1 << 24;
/// The part of [`MAX_REVOKED_TOKENS`] that is reserved for operators, so that agents revoking their
/// own tokens cannot block a responder.
pub const RESERVED_REVOKED_TOKENS: usize = MAX_REVOKED_TOKENS / 8;
/// The longest time for which an enrolment secret can be used: a week, in milliseconds.
pub const LONGEST_ENROLMENT_MS: u64 = 7 * 24 * 3_600 * 1_000;
/// The minimum instance lifetime, counted from the last renewal: 5 minutes, in milliseconds.
pub const SHORTEST_INSTANCE_MS: u64 = 5 * 60 * 1_000;
/// The maximum instance lifetime, counted from the last renewal: 90 days, in milliseconds.
pub const LONGEST_INSTANCE_MS: u64 = 90 * 24 * 3_600 * 1_000;
/// Maximum number of instances that one command renews.
pub const MAX_RENEWED_AT_ONCE: usize = 4_096;
/// Maximum number of audiences with token settings of their own.
pub const MAX_KNOWN_AUDIENCES: usize = 4_096;
/// Maximum number of identity providers.
pub const MAX_PROVIDERS: usize = 64;
/// Maximum number of rules of an identity provider.
pub const MAX_PROVIDER_RULES: usize = 64;
/// Maximum number of agents that an identity provider rule can list as acting for its people.
pub const MAX_RULE_ACTORS: usize = 16;
/// Maximum number of claims that a rule compares.
pub const MAX_RULE_CLAIMS: usize = 8;
/// Maximum number of claims in an enrolment by an identity provider's token.
pub const MAX_PROVIDER_CLAIMS: usize = 64;
/// Longest name and longest value of a claim, in bytes.
pub const MAX_CLAIM_BYTES: usize = 512;
/// Longest URL, and longest audience, of an identity provider, in bytes.
pub const MAX_PROVIDER_URL_BYTES: usize = 512;
/// Largest JWKS, and longest list of certificates, of an identity provider, in bytes.
pub const MAX_PROVIDER_KEYS_BYTES: usize = 64 * 1_024;
/// Maximum number of other trust domains whose bundles the cluster has. All bundles together fit
/// into one message of gRPC.
pub const MAX_TRUST_DOMAINS: usize = 64;
/// Largest bundle of a trust domain: its certificates (DER) and keys (JWKS) together, in bytes.
pub const MAX_TRUST_BUNDLE_BYTES: usize = 48 * 1_024;
/// Longest error message of a failed trust bundle refresh, in bytes.
pub const MAX_REFRESH_FAILURE_BYTES: usize = 512;
/// Longest certificate of a certificate authority, in bytes of DER.
pub const MAX_CA_CERTIFICATE_BYTES: usize = 4 * 1_024;
/// Longest revocation list of the workload root, in bytes of DER.
pub const MAX_CRL_BYTES: usize = 1_024 * 1_024;
/// Maximum number of serial numbers that are kept of an issuing CA's certificates.
pub const MAX_CA_SERIALS: usize = 64;
/// The longest that a persistent signing key stays active, in milliseconds of log time: two days.
pub const PERSISTENT_KEY_LIFETIME_MS: u64 = 2 * 24 * 3_600 * 1_000;

/// How long a stream may outlive its token at a gateway that does not authorize it again, in
/// milliseconds: the default of `--max-stream-age`.
pub const LONGEST_STREAM_MS: u64 = 3_600_000;
/// Maximum number of agents that joined one owner and still hold tokens from before. Suspending the
/// owner revokes all of those tokens in one command.
pub const MAX_KEPT_TOKEN_LINKS: usize = 1_024;
/// Maximum number of instances of one pod or job. They are suspended together, in one command.
pub const MAX_WORKLOAD_INSTANCES: usize = 1_024;
/// Maximum number of templates of an agent: its own, and those that its template was created from.
pub const MAX_TEMPLATES: usize = 3;
/// Maximum number of senders whose reasons a suspension keeps.
pub const MAX_SUSPENDED_BY: usize = 8;
/// Maximum number of claims in an enrolment, which includes those that previous rules name.
pub const MAX_ENROLMENT_CLAIMS: usize = 1_024;
/// Maximum number of request outcomes kept for retries. Each is kept for at most twice
/// [`REQUEST_WINDOW_MS`].
pub const MAX_REQUESTS: usize = 1 << 20;
/// The part of [`MAX_REQUESTS`] that is reserved for operators and nodes, so that agents cannot
/// block a responder.
pub const RESERVED_REQUESTS: usize = MAX_REQUESTS / 16;
/// Maximum number of expired registrations, or of instances of a removed rule, that one command drops.
pub const MAX_EXPIRED_PER_COMMAND: usize = 1_024;
/// Maximum number of agents or instances without a source that one command drops. They are refused
/// already, so there is no hurry, and mints wait while a command is applied.
pub(crate) const MAX_SWEPT_DEPENDANTS: usize = 256;
/// How long a tombstone of removed access or of a person's resumption is kept: 400 days, in
/// milliseconds.
pub const TOMBSTONE_MS: u64 = 400 * 24 * 3_600 * 1_000;
/// Maximum number of tombstones of removed access. At this limit, the oldest is dropped.
pub const MAX_REMOVED_ACCESS: usize = 1 << 17;
/// How far a request id may lie behind log time, and how far ahead of it, in milliseconds.
pub const REQUEST_WINDOW_MS: u64 = 60_000;
/// How far the request time recorded with a change may be behind log time, in milliseconds. An
/// earlier time, from a slow client clock, is raised to this bound. Equals the allowed clock skew.
pub const MAX_CLIENT_CLOCK_LAG_MS: u64 = 2_000;
/// Maximum number of obsolete rows that one command drops, which bounds its work: old requests,
/// revoked ids of expired signing keys, and watermarks below the garbage-collection horizon.
pub const SWEPT_ROWS: usize = 4_096;
