//! The options that say what nodes enforce when a service introspects a token.

use chancery_admin::{Failure, introspection};
use chancery_client::v1;
use clap::Args;

#[derive(Debug, Args)]
#[command(next_help_heading = "Introspection")]
pub struct IntrospectionArgs {
    /// Token restrictions that the service checks itself, separated by commas: `binding` (to a
    /// certificate or key), `tools` (tool limits), or `none`, which is the strictest. Introspection
    /// reports a token as inactive if it has a restriction that the service does not check
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    checks: Option<Vec<String>>,
    /// What nodes do with each introspected call: `record` it (the default); `throttle`, which also
    /// enforces throttles by answering that the token is inactive; or `self-reported`, which does
    /// neither because the service reports its own calls
    #[arg(long, value_name = "MODE")]
    calls: Option<String>,
}

impl IntrospectionArgs {
    /// The introspection settings from these options, or `None` if neither option is given.
    pub fn settings(&self) -> Result<Option<v1::IntrospectionSettings>, Failure> {
        introspection::parse(self.checks.as_deref(), self.calls.as_deref()).map_err(Failure::usage)
    }
}
