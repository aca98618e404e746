//! Private CA for the host names of routes that no public CA accepts. It is separate from the cluster's main
//! CA, so the certificate of a route cannot be used to authenticate to the cluster's API.

use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose,
};
use time::{Duration, OffsetDateTime};

use super::pem::check_pair;
use crate::{
    base::clock,
    core::{Core, vault::ProxySecret},
};
use wharf_leader::routing::certificates::OWN_LIFETIME;
use wharf_model::{Issuer, IssuerKey, ProxyRecord, SiteCertificate};
use wharf_replicated::command::Command;

const AUTHORITY_LIFETIME: Duration = Duration::days(20 * 365);
const CERTIFICATE_LIFETIME: Duration = Duration::seconds(OWN_LIFETIME.as_secs().cast_signed());
/// Certificates are valid from this long before their creation, because the clocks of clients may be behind.
const BACKDATING: Duration = Duration::hours(1);

/// Authority with its key.
pub(super) struct SiteAuthority(rcgen::Issuer<'static, KeyPair>);

impl SiteAuthority {
    /// Returns the cluster's authority, and creates it if there is none.
    pub(super) async fn open(core: &Core) -> anyhow::Result<Self> {
        if core.published.state().issuer_key(IssuerKey::AUTHORITY).is_none() {
            let record = ProxyRecord::Key(Arc::new(create_authority(core)?));
            core.proposer.propose(/* request */ None, Command::StoreProxyRecord { record }).await?;
        }
        let state = core.published.state();
        let stored = state
            .issuer_key(IssuerKey::AUTHORITY)
            .ok_or_else(|| anyhow::anyhow!("the authority was not stored"))?;
        let key = core.vault.decrypt_for_proxy(
            &state,
            ProxySecret::IssuerKey(IssuerKey::AUTHORITY),
            stored.secret.bytes(),
        )?;
        Ok(SiteAuthority(rcgen::Issuer::from_ca_cert_pem(&stored.public, KeyPair::try_from(key)?)?))
    }

    /// Issues a certificate for a name, wildcard or IP address.
    pub(super) fn issue(&self, core: &Core, name: &str) -> anyhow::Result<SiteCertificate> {
        let mut params = create_params(core, vec![name.to_owned()], "Route of Wharf", CERTIFICATE_LIFETIME)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate()?;
        let pair = check_pair(&params.signed_by(&key, &self.0)?.pem(), &key.serialize_pem())?;
        Ok(pair.into_record(core, Issuer::Cluster, name, "")?)
    }
}

fn create_authority(core: &Core) -> anyhow::Result<IssuerKey> {
    let state = core.published.state();
    let name = format!("Routes of Wharf {}", state.cluster().map_or("", |info| &info.id));
    let mut params = create_params(core, Vec::new(), &name, AUTHORITY_LIFETIME)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate()?;
    let secret = core.vault.encrypt_for_proxy(
        &state,
        ProxySecret::IssuerKey(IssuerKey::AUTHORITY),
        &key.serialize_der(),
    )?;
    Ok(IssuerKey { name: IssuerKey::AUTHORITY.into(), public: params.self_signed(&key)?.pem(), secret })
}

fn create_params(
    core: &Core,
    hosts: Vec<String>,
    common_name: &str,
    lifetime: Duration,
) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = OffsetDateTime::from(clock::to_system_time(core.proposer.real_time())) - BACKDATING;
    params.not_after = params.not_before + lifetime;
    Ok(params)
}
