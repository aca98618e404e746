//! `wharf certificate`, which manages two kinds of certificates:
//!
//! * *Site certificates* are those with which the proxies serve host names by HTTPS.
//! * The certificates of members (controllers, nodes, admins and others) come from the cluster's CA. They can
//!   be revoked, and the CA can be *rotated*: both CAs are trusted until the rotation is finished. A member
//!   that has no certificate of the new CA by then is *locked out*.

use crate::{
    cli::{CertificateCommand, Format, ListArgs, RevocableRole},
    client::{Client, request_id},
    failure::{Failure, Result},
    output::{Table, advise_wharf, print_items, print_line, print_value, serialize_item, time::format_age},
    prompts::confirm,
    steps::routes::fetch_certificates,
    stored_files::read_text,
};
use wharf_proto::v1::{
    AddSiteCertificateRequest, CertificateIdentity, Certificates, FinishRotationRequest,
    ListCertificatesRequest, RevokeCertificateRequest, SiteCertificateRequest, StartRotationRequest,
};

/// Runs a subcommand.
///
/// # Errors
/// If the user declines, or a request fails.
pub(crate) async fn run(client: &Client, command: CertificateCommand) -> Result<()> {
    match command {
        CertificateCommand::Add { name, cert, key } => {
            let chain = read_text(&cert)?;
            let key = match &key {
                Some(file) => read_text(file)?,
                // The key is in the same file as the certificates.
                None => chain.clone(),
            };
            let request = AddSiteCertificateRequest {
                request_id: request_id(),
                name: name.unwrap_or_default(),
                chain,
                key,
            };
            client.call_proxy(async |mut api| api.add_site_certificate(request.clone()).await).await?;
            print_line("certificate added; to see it: wharf get certificates")
        }
        CertificateCommand::Rm { name } => {
            let request = SiteCertificateRequest { request_id: request_id(), name };
            client.call_proxy(async |mut api| api.remove_site_certificate(request.clone()).await).await?;
            print_line(&format!("certificate {} removed", request.name))
        }
        CertificateCommand::Renew { name } => {
            let request = SiteCertificateRequest { request_id: request_id(), name };
            client.call_proxy(async |mut api| api.renew_site_certificate(request.clone()).await).await?;
            print_line(&format!(
                "the leader requests a certificate for {}; to see the result: {}",
                request.name,
                advise_wharf(["get", "certificates"])
            ))
        }
        CertificateCommand::Authority => match fetch_certificates(client).await?.authority.trim_end() {
            "" => {
                Err(Failure::not_found("the cluster creates this authority with its first route for HTTPS"))
            }
            pem => print_line(pem),
        },
        CertificateCommand::Ls { list: args } => list(client, &args).await,
        CertificateCommand::Revoke { role, name, force, yes } => {
            let advise = |command: &str| {
                Err(Failure::usage(format!(
                    "only admins and registries are revoked; to end the certificates of {name}: {command}"
                )))
            };
            let role = match role {
                RevocableRole::Admin => "admin",
                RevocableRole::Registry => "registry",
                RevocableRole::User => {
                    return advise(&format!(
                        "{}, {}, or {}",
                        advise_wharf(["user", "reset", &name]),
                        advise_wharf(["user", "rm", &name]),
                        advise_wharf(["auth", "token", "rm", &name])
                    ));
                }
                RevocableRole::Agent => return advise(&advise_wharf(["node", "rm", &name])),
                RevocableRole::Controller => return advise(&advise_wharf(["controller", "rm", &name])),
            };
            confirm(&format!("Refuse all certificates of {role} {name} for ever?"), yes).await?;
            let request =
                RevokeCertificateRequest { request_id: request_id(), role: role.to_owned(), id: name, force };
            client.call_certificates(async |mut api| api.revoke_certificate(request.clone()).await).await?;
            print_line(&format!("{role} {} revoked", request.id))
        }
        CertificateCommand::RotateAuthority { yes } => {
            confirm("Create a new certificate authority, and replace the join tokens?", yes).await?;
            let request = StartRotationRequest { request_id: request_id() };
            client.call_certificates(async |mut api| api.start_rotation(request.clone()).await).await?;
            client.renew_certificate().await?;
            let [list, finish] = ["ls", "finish-rotation"].map(|verb| advise_wharf(["certificate", verb]));
            print_line(&format!(
                "both authorities are trusted now; when `{list}` shows no old certificate, run: {finish}"
            ))
        }
        CertificateCommand::FinishRotation { force, yes: _ } => {
            // This client first gets a certificate of the new CA, so that it does not lock itself out.
            client.renew_certificate().await?;
            let request = FinishRotationRequest { request_id: request_id(), force };
            client.call_certificates(async |mut api| api.finish_rotation(request.clone()).await).await?;
            print_line(
                "the old authority is no longer trusted; older backups contain it, so make a new one: wharf backup",
            )
        }
    }
}

async fn list(client: &Client, args: &ListArgs) -> Result<()> {
    let mut certificates: Certificates = client
        .call_certificates(async |mut api| api.list_certificates(ListCertificatesRequest {}).await)
        .await?;
    print_items(std::mem::take(&mut certificates.identities), args, serialize_item, |identities, format| {
        certificates.identities = identities;
        print_certificates(client, &certificates, format)
    })
}

fn print_certificates(client: &Client, certificates: &Certificates, format: Format) -> Result<()> {
    let identities = &certificates.identities;
    match format {
        Format::Json | Format::Yaml => return print_value(certificates, format),
        Format::Name => {
            return identities
                .iter()
                .try_for_each(|known| print_line(&format!("{}/{}", known.role, known.name)));
        }
        Format::Table | Format::Wide => {}
    }
    let own = client.credentials.get().identity().clone();
    let mut table = Table::new(&["ROLE", "NAME", "STATE", "AGE", "LAST USED", "FROM"]);
    for identity in identities {
        let CertificateIdentity { role, name, address, .. } = identity;
        let state = if identity.revoked.is_some() {
            "revoked"
        } else if identity.locked_out {
            "locked out"
        } else if identity.needs_new_authority {
            "old"
        } else {
            "valid"
        };
        let name =
            if role == own.role.as_str() && *name == own.id { format!("{name} (you)") } else { name.clone() };
        table.add_row(vec![
            role.clone(),
            name,
            state.to_owned(),
            format_age(identity.created),
            format_age(identity.used.unwrap_or(0)),
            address.clone(),
        ]);
    }
    print_line(table.render().trim_end())?;
    if identities.iter().any(|known| known.locked_out) {
        print_line(
            "\nthose who are locked out have missed a rotation; users need: wharf user reset NAME, and tokens: wharf auth token reset NAME",
        )?;
    }
    let Some(started) = certificates.rotation_started else { return Ok(()) };
    let next = match identities.iter().filter(|known| known.needs_new_authority).count() {
        0 => format!("all have the new one; next: {}", advise_wharf(["certificate", "finish-rotation"])),
        1 => "1 identity has only the old one".to_owned(),
        count => format!("{count} identities have only the old one"),
    };
    print_line(&format!("\na rotation of the authority began {} ago; {next}", format_age(started)))
}
