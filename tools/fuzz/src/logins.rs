//! Fuzz target for the texts that callers without a certificate send, and for the keys of providers.

use std::{str, time::UNIX_EPOCH};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use wharf_identity::{
    AccessToken, ClusterUrl, OneTimeCode,
    oidc::{IdToken, KeySet},
};

/// Parses the bytes as each of the texts, and as their content before it is encoded: random changes of an
/// encoded text rarely get past its checksum or give JSON.
pub fn check(data: &[u8]) {
    let checksum = digest(&SHA256, data);
    check_text(
        &format!("wharf-token-{}", URL_SAFE_NO_PAD.encode([data, &checksum.as_ref()[..4]].concat())),
        &KeySet::default(),
    );
    let Ok(text) = str::from_utf8(data) else { return };
    check_text(text, &KeySet::default());
    // The lines are the header, the claims, the signature and the keys.
    if let [header, claims, signature, keys] = text.split('\n').collect::<Vec<_>>()[..] {
        let keys = KeySet::from_json(&serde_json::from_str::<Value>(keys).unwrap_or_default());
        check_text(&[header, claims, signature].map(|part| URL_SAFE_NO_PAD.encode(part)).join("."), &keys);
    }
}

/// A valid text must stay the same when it is written again. No input has a valid signature.
fn check_text(text: &str, keys: &KeySet) {
    if let Ok(token) = text.parse::<AccessToken>() {
        assert_eq!(token.to_string(), text.trim());
        assert!(text.parse::<OneTimeCode>().is_err());
    }
    if let Ok(code) = text.parse::<OneTimeCode>() {
        assert_eq!(code.to_string(), text.trim());
    }
    if let Ok(url) = text.parse::<ClusterUrl>() {
        assert_eq!(url.to_string().parse(), Ok(url));
    }
    if let Ok(token) = text.parse::<IdToken>() {
        assert!(!keys.verifies(&token));
        if token.check_claims("https://localhost", "wharf", UNIX_EPOCH).is_ok() {
            assert_eq!(token.find_text("iss"), Some("https://localhost"));
            assert!(token.claims["exp"].is_number() && token.claims["aud"].to_string().contains("\"wharf\""));
        }
    }
}

/// Returns a text of each kind.
#[allow(clippy::expect_used, reason = "the seeds are valid")]
pub fn seeds() -> Vec<Vec<u8>> {
    let url = format!("wharf://127.0.0.1:7400,[::1]:7400/{}?registry=localhost:5000", "ab".repeat(32));
    let secret = "cd".repeat(32).parse().expect("a secret");
    let cluster = url.parse().expect("a URL");
    let token = AccessToken { account: "ef".repeat(16), secret, cluster };
    let content = format!("{}127.0.0.1:7400,[::1]:7400 localhost:5000", "x".repeat(80));
    let claims = json!({"iss": "https://localhost", "aud": ["wharf", "b"], "azp": "wharf", "sub": "1", "exp": 1e9, "nbf": 0});
    let [coordinate, modulus] = [32, 256].map(|length| URL_SAFE_NO_PAD.encode(vec![0xab; length]));
    let keys = json!({"keys": [
        {"kty": "EC", "kid": "a", "crv": "P-256", "x": coordinate, "y": coordinate},
        {"kty": "RSA", "kid": "a", "use": "sig", "n": modulus, "e": "AQAB"},
    ]});
    let signed = ["ES256", "RS256"]
        .map(|name| format!("{}\n{claims}\n{}\n{keys}", json!({"alg": name, "kid": "a"}), "s".repeat(64)));
    let encoded =
        [r#"{"alg":"RS256"}"#, &claims.to_string(), "s"].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let texts = [url, token.to_string(), OneTimeCode(token).to_string(), content, encoded];
    texts.into_iter().chain(signed).map(String::into_bytes).collect()
}
