//! Reads the settings from Traefik's configuration files. They arrive flattened into labels without the
//! prefix `traefik.`, such as `http.middlewares.gzip.compress`. Paths of other files, such as CA
//! certificates, are already replaced by the contents of these files.
//!
//! `Options` holds the settings that are not read yet, and each call removes those that it handles.
//! `refuse_rest` fails if any remain, and `report_rest` only warns about them. An *entry point* is one of
//! Traefik's listening ports.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow};

use super::{
    EntryPoints, LabelProblem, Labels, Middleware, Unusable,
    middleware::read_middleware,
    note_problem,
    options::{Options, parse_text},
};
use crate::tls::{ClientAuth, DEFAULT_OPTIONS, TlsOptions, TlsVersion};

/// Sections of Traefik's files that Wharf reads.
pub const FILE_SECTIONS: [&str; 3] = ["http.middlewares", "tls.options", "entrypoints"];

/// Declarations in Traefik's files. All names are in lower case. An error is the reason why a declaration is
/// unusable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileDeclarations {
    /// Middlewares by name.
    pub middlewares: BTreeMap<String, Result<Middleware, Unusable>>,
    /// Options of TLS by name.
    pub tls_options: BTreeMap<String, Result<TlsOptions, Unusable>>,
    /// Entry points, if the files set them.
    pub entry_points: Option<EntryPoints>,
    /// Problems of the settings.
    pub problems: Vec<LabelProblem>,
}

impl FileDeclarations {
    /// Reads the settings.
    #[must_use]
    pub fn read(settings: &Labels) -> Self {
        let mut found = FileDeclarations::default();
        let mut settings = Options::new(settings.iter());
        let problems = &mut found.problems;
        for (name, options) in settings.take_groups("http.middlewares.") {
            let middleware = read_middleware(options, problems);
            found.middlewares.insert(name, note_problem(middleware, problems));
        }
        for (name, options) in settings.take_groups("tls.options.") {
            let options = read_tls_options(options, problems);
            found.tls_options.insert(name, note_problem(options, problems));
        }
        found.entry_points = EntryPoints::read(&mut settings);
        found
    }

    /// Returns a problem that would make all routes unusable, if there is one.
    #[must_use]
    pub fn find_general_problem(&self) -> Option<&str> {
        let tls_problem = self.tls_options.get(DEFAULT_OPTIONS).and_then(|options| options.as_ref().err());
        tls_problem.map(|reason| &*reason.0).or_else(|| self.entry_points.as_ref()?.find_problem())
    }
}

fn read_tls_options(
    mut options: Options<'_>,
    problems: &mut Vec<LabelProblem>,
) -> Result<TlsOptions, LabelProblem> {
    // These are minor versions: 2 stands for TLS 1.2, and 3 for TLS 1.3.
    let lowest = options.parse("minversion", parse_minor_version)?.unwrap_or(2);
    let highest = options.parse("maxversion", |text| match parse_minor_version(text)? {
        highest if highest < lowest.max(2) => Err(anyhow!("it leaves neither TLS 1.2 nor TLS 1.3")),
        highest => Ok(highest),
    })?;
    // The proxy supports TLS 1.2 and 1.3, so the limits can at most exclude one of them.
    let only_version = match (lowest, highest) {
        (_, Some(2)) => Some(TlsVersion::Tls12),
        (3, _) => Some(TlsVersion::Tls13),
        _ => None,
    };
    let mut client_options = options.take_prefixed("clientauth.");
    let client_auth = read_client_auth(&mut client_options)?;
    client_options.refuse_rest()?;
    for list in ["ciphersuites", "curvepreferences"] {
        if let Some((_, label)) = options.take_prefixed(list).list_rest().next() {
            let hint = "Wharf's proxy always has those of Mozilla's profile \"intermediate\"";
            problems.push(LabelProblem::new(label.trim_end_matches("[0]"), "has no effect", hint));
        }
    }
    // The empty key belongs to a set of options without any content.
    options.ignore(&["", "preferserverciphersuites"]);
    options.report_rest(problems);
    Ok(TlsOptions { only_version, client_auth })
}

/// Reads the settings for client certificates. Without `clientAuthType`, certificates are required if there
/// are CA files.
fn read_client_auth(options: &mut Options<'_>) -> Result<Option<ClientAuth>, LabelProblem> {
    let authorities = options.parse_list("cafiles", parse_text)?.join("\n");
    let policy = options.parse("clientauthtype", |text| match text {
        "NoClientCert" | "RequestClientCert" => Ok(ClientCertificates::Ignored),
        "VerifyClientCertIfGiven" => Ok(ClientCertificates::Optional),
        "RequireAndVerifyClientCert" => Ok(ClientCertificates::Required),
        _ => Err(anyhow!("Wharf's proxy does not have {text:.40?}")),
    })?;
    let default_policy =
        if authorities.is_empty() { ClientCertificates::Ignored } else { ClientCertificates::Required };
    let policy = policy.unwrap_or(default_policy);
    if policy == ClientCertificates::Ignored {
        return Ok(None);
    }
    if !authorities.contains("-----BEGIN CERTIFICATE-----") {
        return Err(options.describe_missing("caFiles"));
    }
    Ok(Some(ClientAuth { authorities, is_required: policy == ClientCertificates::Required }))
}

/// Treatment of client certificates (mutual TLS).
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientCertificates {
    Ignored,
    Optional,
    Required,
}

/// Returns 2 for `VersionTLS12`.
fn parse_minor_version(text: &str) -> Result<u8> {
    let minor = text.strip_prefix("VersionTLS1").and_then(|digit| digit.parse().ok());
    minor
        .filter(|minor| *minor <= 3)
        .with_context(|| format!("{text:.40?} is no version such as VersionTLS12"))
}
