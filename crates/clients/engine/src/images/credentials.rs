//! Credentials for registries that clients send with a request. They are used for this request only.

use std::collections::BTreeMap;

use base64::{
    Engine as _,
    alphabet::{STANDARD, URL_SAFE},
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use serde::{Deserialize, de::DeserializeOwned};
use wharf_model::DOCKER_HUB;
use wharf_proto::v1::RegistryLogin;

use crate::{call::Call, json};

/// Name that stands for a token in place of a user name and password, as in Docker's credential helpers.
pub(crate) const TOKEN_USER: &str = "<token>";

/// Credentials in the form that clients send.
#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Credentials {
    username: String,
    password: String,
    serveraddress: String,
    identitytoken: String,
}

impl Credentials {
    /// Returns the credentials of a request. As in Docker, invalid ones mean anonymous access.
    pub(crate) fn of(call: &Call) -> Self {
        decode_header(call, "X-Registry-Auth").unwrap_or_default()
    }

    /// Returns the login for the registry that the credentials name. An identity token has priority, and
    /// needs no user name. Returns `None` if there is neither a token nor a user name.
    pub(crate) fn into_login(self) -> Option<RegistryLogin> {
        let (user, password) = match (self.identitytoken, self.username) {
            (token, _) if !token.is_empty() => (TOKEN_USER.to_owned(), token),
            (_, user) if !user.is_empty() => (user, self.password),
            _ => return None,
        };
        Some(RegistryLogin { registry: registry_host(&self.serveraddress), user, password: password.into() })
    }
}

/// Returns the logins of a build: one for each registry.
pub(super) fn logins_of_build(call: &Call) -> Vec<RegistryLogin> {
    let all: BTreeMap<String, Credentials> = decode_header(call, "X-Registry-Config").unwrap_or_default();
    let logins = all
        .into_iter()
        .filter_map(|(host, credentials)| Credentials { serveraddress: host, ..credentials }.into_login());
    logins.collect()
}

fn decode_header<T: DeserializeOwned>(call: &Call, name: &str) -> Option<T> {
    let text = call.headers.get(name)?.to_str().ok()?.trim();
    // Clients use both alphabets of base64, with or without padding.
    let config = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let decoded = [URL_SAFE, STANDARD]
        .iter()
        .find_map(|alphabet| GeneralPurpose::new(alphabet, config).decode(text).ok());
    json::parse(&decoded?).ok()
}

/// Returns the name of a registry as in image names. Clients send `https://index.docker.io/v1/` for Docker
/// Hub.
fn registry_host(address: &str) -> String {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    let host = address.split('/').next().unwrap_or_default();
    match host {
        "" | "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB.to_owned(),
        host => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::version::ApiVersion;
    use axum::body::Body;
    use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE, BASE64_URL_SAFE_NO_PAD};
    use http::Request;

    fn call(name: &str, value: &str) -> Call {
        let (parts, body) = Request::get("/").header(name, value).body(Body::empty()).unwrap().into_parts();
        Call::new(parts, ApiVersion::MAX, String::new(), body)
    }

    #[test]
    fn all_encodings_of_credentials_are_accepted() {
        // In base64, `???` differs between the two alphabets.
        let text =
            r#"{"username":"ann","password":"hunter2???","serveraddress":"https://r.io/v1/","email":null}"#;
        for encoded in
            [BASE64_URL_SAFE.encode(text), BASE64_URL_SAFE_NO_PAD.encode(text), BASE64_STANDARD.encode(text)]
        {
            let login = Credentials::of(&call("X-Registry-Auth", &encoded)).into_login().unwrap();
            assert_eq!((login.registry.as_str(), login.user.as_str()), ("r.io", "ann"));
            assert_eq!(login.password, "hunter2???");
        }
        for anonymous in [BASE64_STANDARD.encode("{}"), "???".to_owned(), String::new()] {
            assert!(Credentials::of(&call("X-Registry-Auth", &anonymous)).into_login().is_none());
        }
    }

    #[test]
    fn builds_have_credentials_for_several_registries() {
        let text = r#"{"https://index.docker.io/v1/":{"username":"a","password":"b"},"r.io":{"identitytoken":"t"},"x.io":{}}"#;
        let logins = logins_of_build(&call("X-Registry-Config", &BASE64_URL_SAFE.encode(text)));
        let hosts: Vec<(&str, &str)> =
            logins.iter().map(|login| (login.registry.as_str(), login.user.as_str())).collect();
        assert_eq!(hosts, [("docker.io", "a"), ("r.io", TOKEN_USER)]);
    }
}
