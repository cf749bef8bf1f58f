//! The kinds of subject in the audit log. Entries are written and filters are validated from this
//! one table, so every subject that is shown can be searched for.

use std::fmt::Display;

use chancery_credential::{
    Audience, ConnectionName, GrantSetName, KeyThumbprint, OwnerName, PrincipalName, SpiffeId,
    TokenId, TrustDomain,
};

macro_rules! about_kinds {
    ($($kind:ident($name:ty) = $prefix:literal, $placeholder:literal;)*) => {
        /// The `kind` in an audit log subject of the form `kind:name`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum AboutKind {
            $(#[doc = concat!("`", $prefix, ":", $placeholder, "`")] $kind,)*
        }

        impl AboutKind {
            /// Every kind of subject.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// The text before the colon, such as `owner`.
            #[must_use]
            pub const fn prefix(self) -> &'static str {
                match self {
                    $(Self::$kind => $prefix,)*
                }
            }

            /// The syntax for error messages, such as `owner:NAME`.
            #[must_use]
            pub const fn syntax(self) -> &'static str {
                match self {
                    $(Self::$kind => concat!($prefix, ":", $placeholder),)*
                }
            }

            /// Checks that a subject of this kind can have this name.
            ///
            /// # Errors
            /// Why the name is invalid.
            pub fn check_name(self, name: &str) -> Result<(), String> {
                match self {
                    $(Self::$kind => match name.parse::<$name>() {
                        Ok(_) => Ok(()),
                        Err(error) => Err(format!("`{name}`: {error}")),
                    },)*
                }
            }
        }
    };
}

about_kinds! {
    Agent(SpiffeId) = "agent", "SPIFFE-ID";
    Owner(OwnerName) = "owner", "NAME";
    GrantSet(GrantSetName) = "grant-set", "NAME";
    Operator(PrincipalName) = "operator", "NAME";
    Service(PrincipalName) = "service", "NAME";
    Gateway(PrincipalName) = "gateway", "NAME";
    Connection(ConnectionName) = "connection", "NAME";
    IdentityProvider(PrincipalName) = "platform", "NAME";
    TrustDomain(TrustDomain) = "trust-domain", "NAME";
    Audience(Audience) = "audience", "AUDIENCE";
    Token(TokenId) = "token", "ID";
    Key(KeyThumbprint) = "key", "THUMBPRINT";
    SigningKey(u32) = "issuer", "NUMBER";
    Epoch(u64) = "epoch", "NUMBER";
    // A node is added by name, and identified by number afterwards. Both are valid names.
    Node(PrincipalName) = "node", "NUMBER";
    Pool(PrincipalName) = "pool", "NAME";
    Finding(u64) = "finding", "NUMBER";
    Pending(u64) = "pending", "NUMBER";
    Call(u64) = "call", "NUMBER";
}

impl AboutKind {
    /// Formats a subject as `kind:name`.
    pub(crate) fn subject(self, name: impl Display) -> String {
        format!("{}:{name}", self.prefix())
    }
}
