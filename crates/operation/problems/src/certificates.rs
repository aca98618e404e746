//! Problems of the TLS certificates that the proxies serve for host names: a certificate has expired, expires
//! soon, or could not be obtained.

use wharf_proto::v1::{Problem, SiteCertificate};

use crate::{
    Kind, Severity,
    problem::{advise, create_problem},
};

/// Returns the problem of a certificate, once for each stack that needs it.
#[must_use]
pub fn find_certificate_problems(certificate: &SiteCertificate) -> Vec<Problem> {
    let Some((severity, title)) = judge_certificate(certificate) else { return Vec::new() };
    let name = &certificate.name;
    let add = || advise("Add a new one:", &["certificate", "add", name, "--cert", "FILE", "--key", "FILE"]);
    let is_added_by_admin = certificate.issuer == "user";
    let has_expired = severity == Severity::Critical;
    let (reason, remedies) = if is_added_by_admin && has_expired {
        let remove = advise("Or accept that:", &["certificate", "rm", name]);
        (
            "An admin has added it. Visitors now get a certificate that their browsers may not trust.",
            vec![add(), remove],
        )
    } else if is_added_by_admin {
        ("An admin has added it, so the cluster does not renew it.", vec![add()])
    } else {
        let remedy = advise("After a repair, request it again:", &["certificate", "renew", name]);
        (
            if certificate.problem.is_empty() { "Its renewal is overdue." } else { &certificate.problem },
            vec![remedy],
        )
    };
    let create = |stack: &String| {
        let name = format!("{stack}/{name}");
        let remedies = remedies.clone();
        let problem =
            create_problem(Kind::CertificateFailing, &name, severity, title.clone(), reason, remedies);
        Problem { stack: stack.clone(), ..problem }
    };
    certificate.stacks.iter().map(create).collect()
}

/// Returns the severity and the title, if the certificate has a problem.
fn judge_certificate(certificate: &SiteCertificate) -> Option<(Severity, String)> {
    let name = &certificate.name;
    Some(match certificate.state.as_str() {
        "expired" => (Severity::Critical, format!("The certificate for {name} has expired")),
        "failed" => (Severity::Warning, format!("{name} has no certificate")),
        _ if certificate.expires_soon => {
            let end = jiff::Timestamp::from_millisecond(certificate.expires?.try_into().ok()?).ok()?;
            (Severity::Warning, format!("The certificate for {name} expires on {}", end.strftime("%F")))
        }
        _ => return None,
    })
}
