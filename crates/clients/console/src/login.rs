//! The page on which people log in at the console's host name, and the button with which they log out. The
//! controller decides who is logged in.

use http::{HeaderValue, Response, StatusCode, Uri, header};
use maud::{DOCTYPE, Markup, html};
use tonic::{Status, body::Body};

use crate::{
    api::Visitor,
    assets::{find_asset, link_asset},
    html::render_command,
    server::{choose_status, create_asset_response, create_page, respond_to_action},
};

/// Files of the page, which everybody may read.
const PUBLIC_ASSETS: [&str; 3] = ["console.css", "icon.svg", "login.js"];

/// Returns a file of the login page, which needs no login. Returns `None` for all other requests.
///
/// The request must have a query, as the versioned links of pages do. Without a query, the same file needs a
/// login. Open pages make such a request to find out whether their session has ended.
#[must_use]
pub fn serve_asset(uri: &Uri) -> Option<Response<Body>> {
    let name =
        uri.path().strip_prefix('/').filter(|name| uri.query().is_some() && PUBLIC_ASSETS.contains(name))?;
    find_asset(name).map(|(media_type, content)| create_asset_response(media_type, content))
}

/// Returns the login page. It shows the reason of `refusal`, and a button for each of the identity
/// `providers`. After a login at a provider, the browser is sent to `page`.
#[must_use]
pub fn show_login(refusal: Option<&Status>, providers: &[String], page: &str) -> Response<Body> {
    let link_provider = |name: &str| {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs([("provider", name), ("page", page)])
            .finish();
        format!("/login?{query}")
    };
    let link = |name| format!("/{}", link_asset(name));
    let html = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { "Log in · Wharf" }
                link rel="icon" href=(link("icon.svg"));
                link rel="stylesheet" href=(link("console.css"));
                script defer src=(link("login.js")) {}
            }
            body {
                main .login {
                    div .card .empty {
                        img src=(link("icon.svg")) alt="" width="48" height="48";
                        h1 { "Log in to Wharf" }
                        @if let Some(reason) = refusal.map(Status::message).filter(|reason| !reason.is_empty()) {
                            p .reason role="alert" { (reason) }
                        }
                        // `login.js` fills in and shows this form if the address contains a one-time login
                        // link.
                        form #link method="post" action="/login" hidden {
                            input type="hidden" name="link";
                            button .primary { "Log in with this link" }
                        }
                        @for name in providers {
                            a .button href=(link_provider(name)) { "Log in with " (name) }
                        }
                        p #advice {
                            "For a link that logs you in, run"
                            br;
                            (render_command("wharf console --link"))
                        }
                    }
                }
            }
        }
    };
    let mut response = create_page(refusal.map_or(StatusCode::OK, choose_status), html);
    // `create_page` lets some error pages reload themselves, but that would repeat a step of the login.
    response.headers_mut().remove(header::REFRESH);
    response
}

/// Answers the request of the button that logs out.
#[must_use]
pub fn confirm_logout(result: Result<(), &Status>) -> Response<Body> {
    let reply = result.map(|()| crate::actions::Reply::Open("login".to_owned()));
    let mut response = respond_to_action(reply.map_err(Status::clone));
    if result.is_ok() {
        // The editor keeps its text in the browser's storage, which must not outlive the session.
        response.headers_mut().insert("clear-site-data", HeaderValue::from_static("\"storage\""));
    }
    response
}

pub(crate) fn render_logout(visitor: &Visitor) -> Markup {
    html! { @if visitor.has_session { form .logout method="post" action="logout" { button { "Log out" } } } }
}
