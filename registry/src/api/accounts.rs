//! Manages the accounts of the registry, for `wharf registry user`. The caller has checked that the sender
//! may do this.

use axum::body::Body;
use http::request::Parts;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::{ApiResult, body, empty_response, json_response, method_not_allowed};
use crate::access::{AccountChange, AccountName, Accounts, Grants, NewPassword, Sender};
use crate::error::{ApiError, Code};

/// Maximum size of a request, in bytes.
const MAX_BODY_BYTES: usize = 256 * 1024;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewAccount {
    name: AccountName,
    #[serde(default)]
    grants: Grants,
    #[serde(default)]
    password: NewPassword,
}

/// Lists or creates accounts. The response to a new account contains its password if the registry generated
/// it.
pub(super) async fn handle_all(
    accounts: &Accounts,
    sender: &Sender,
    parts: &Parts,
    body: &mut Body,
) -> ApiResult {
    match parts.method {
        Method::GET => {
            let accounts = accounts.list().await?;
            let accounts: Vec<_> =
                accounts.iter().map(|(name, grants)| json!({"name": name, "grants": grants})).collect();
            Ok(json_response(&json!({"accounts": accounts})))
        }
        Method::POST => {
            let NewAccount { name, grants, password } = read_json(body).await?;
            let password = accounts.create(&name, grants, password).await?;
            tracing::info!(%sender, account = %name, "created an account");
            let mut response = json_response(&json!({"password": password}));
            *response.status_mut() = StatusCode::CREATED;
            Ok(response)
        }
        _ => Err(method_not_allowed("GET, POST")),
    }
}

/// Changes or removes an account. The response to a change contains a new password if the registry generated
/// it.
pub(super) async fn handle_one(
    accounts: &Accounts,
    name: &str,
    sender: &Sender,
    parts: &Parts,
    body: &mut Body,
) -> ApiResult {
    let name: AccountName = name.parse()?;
    match parts.method {
        Method::PATCH => {
            let change: AccountChange = read_json(body).await?;
            let password = accounts.change(&name, change).await?;
            tracing::info!(%sender, account = %name, "changed an account");
            Ok(json_response(&json!({"password": password})))
        }
        Method::DELETE => {
            accounts.remove(&name).await?;
            tracing::info!(%sender, account = %name, "removed an account");
            Ok(empty_response(StatusCode::NO_CONTENT, []))
        }
        _ => Err(method_not_allowed("PATCH, DELETE")),
    }
}

async fn read_json<T: DeserializeOwned>(body: &mut Body) -> Result<T, ApiError> {
    let invalid = |reason: String| ApiError::new(Code::AccountInvalid, reason);
    let content = body::read(body, MAX_BODY_BYTES)
        .await?
        .ok_or_else(|| invalid(format!("the request has more than {MAX_BODY_BYTES} bytes")))?;
    serde_json::from_slice(&content).map_err(|error| invalid(error.to_string()))
}
