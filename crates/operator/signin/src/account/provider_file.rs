//! The option `--oauth-provider`, which names a built-in provider or a file that describes another.

use std::path::Path;

use chancery_admin::Failure;
use chancery_connection::provider::Kind;
use chancery_oauth::providers::{Provider, built_in};

/// The provider that `--oauth-provider` names.
pub(super) fn chosen(choice: &str) -> Result<Provider, Failure> {
    let all = built_in().map_err(Failure::local)?;
    if let Some(provider) = all.iter().find(|it| it.name == choice) {
        return Ok(provider.clone());
    }
    if choice == "none" {
        return Ok(Provider::default());
    }
    if !choice.contains(['.', '/']) {
        let names = Vec::from_iter(all.iter().map(|it| it.name.as_str())).join(", ");
        return Err(
            Failure::usage(format_args!("there is no OAuth provider `{choice}`")).next(
                format_args!("use one of {names}, none, or a file such as ./provider.toml"),
            ),
        );
    }
    let text = chancery_files::managed::read(Path::new(choice))?;
    let invalid = |why: &str| {
        Failure::usage(format_args!("`{choice}`: {why}"))
            .next("see docs/reference/oauth-providers.md for the format")
    };
    let provider: Provider = toml::from_str(&text).map_err(|why| {
        let start = why.span().map_or(0, |span| span.start);
        let line = text.bytes().take(start).filter(|it| *it == b'\n').count() + 1;
        invalid(&format!("line {line}: {}", why.message()))
    })?;
    let known = Vec::from_iter(Kind::Account.settings().iter().map(|it| it.name));
    let mut names = provider.settings.keys();
    if let Some(name) = names.find(|it| *it != "audience" && !known.contains(&it.as_str())) {
        let known = known.join(", ");
        return Err(invalid(&format!(
            "there is no setting `{name}`: use {known} or audience"
        )));
    }
    match provider.issuers.is_empty() && provider.login_issuers.is_empty() {
        true => Ok(provider),
        false => Err(invalid(
            "`issuers` has no effect, because the option chooses this file. Set `issuer-url` in [settings]",
        )),
    }
}
