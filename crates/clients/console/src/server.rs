//! Answers the HTTP requests of browsers. The caller has already authenticated the visitor. A plain GET reads
//! a page or a file, a GET with `Upgrade` opens the WebSocket of a page, and a POST executes an action.

use futures::TryStreamExt;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use maud::Markup;
use tonic::{Code, Status, body::Body};

use crate::{
    actions::{self, Reply},
    api::{Result, Visitor, describe_error},
    assets::find_asset,
    html::{layout, render_notice},
    live::{self, logs::LogQuery},
    pages::{self, View},
    route::{Fields, Route},
};

/// Largest form in bytes. The encoding of a form can triple the size of a Compose file.
const MAX_FORM_BYTES: usize = 3 << 20;
/// Header with the page that the script opens after an action.
const NEXT_PAGE: HeaderName = HeaderName::from_static("wharf-next-page");
const SECURITY_HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; \
         frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, browsers would hide the origin of our own forms, too.
    ("referrer-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
];

/// Answers a request.
pub fn answer(
    mut visitor: Visitor,
    request: Request<Incoming>,
) -> futures::future::BoxFuture<'static, Response<Body>> {
    visitor.has_session |= request.headers().contains_key(wharf_proto::LOCAL_LOGIN_HEADER);
    // The box keeps the code of all pages out of the crate of the caller.
    Box::pin(async move {
        let route = Route::from_uri(request.uri());
        let is_read = request.method() == Method::GET && !request.headers().contains_key(header::UPGRADE);
        if is_read {
            return read(&visitor, &route).await;
        }
        if !is_from_own_page(request.headers()) {
            return refuse_request(&Status::permission_denied(
                "only the pages of the console may send this request",
            ));
        }
        let answered = match *request.method() {
            Method::GET => live::accept(visitor, route, request),
            Method::POST => Ok(respond_to_action(post(&visitor, &route, request).await)),
            _ => Err(Status::invalid_argument("the console has only GET and POST")),
        };
        answered.unwrap_or_else(|status| refuse_request(&status))
    })
}

/// Returns the page for a request that cannot be answered.
pub fn refuse_request(status: &Status) -> Response<Body> {
    create_page(choose_status(status), layout::render_page(/* visitor */ None, &View::from_error(status)))
}

/// Protects against cross-site request forgery. Browsers send their cookies and certificates with the
/// requests of other sites, too, but they name that site in the `Origin` of each POST and WebSocket.
fn is_from_own_page(headers: &HeaderMap) -> bool {
    let read = |name| headers.get(name).and_then(|value| value.to_str().ok());
    let origin = read(header::ORIGIN).and_then(|origin| origin.split_once("://")).map(|(_, host)| host);
    origin.is_some() && origin == read(header::HOST)
}

async fn read(visitor: &Visitor, route: &Route) -> Response<Body> {
    if let Some((media_type, content)) = find_asset(&route.page) {
        return create_asset_response(media_type, content);
    }
    let answered = match route.page.as_str() {
        "logs.txt" => download_logs(visitor, &route.query).await,
        _ => pages::load(visitor, route)
            .await
            .map(|view| create_page(StatusCode::OK, layout::render_page(Some(visitor), &view))),
    };
    answered.unwrap_or_else(|status| {
        create_page(choose_status(&status), layout::render_page(Some(visitor), &View::from_error(&status)))
    })
}

pub(crate) fn create_asset_response(media_type: &'static str, content: &'static str) -> Response<Body> {
    let mut response = create_response(
        StatusCode::OK,
        media_type,
        Body::new(http_body_util::Full::new(bytes::Bytes::from(content))),
    );
    response
        .headers_mut()
        .insert(header::CACHE_CONTROL, HeaderValue::from_static("private, max-age=31536000, immutable"));
    response
}

async fn download_logs(visitor: &Visitor, query: &Fields) -> Result<Response<Body>> {
    let lines = live::logs::read_as_text(visitor, LogQuery::parse(query)?).await?;
    let mut response = create_response(
        StatusCode::OK,
        "text/plain; charset=utf-8",
        Body::new(StreamBody::new(lines.map_ok(Frame::data))),
    );
    response
        .headers_mut()
        .insert(header::CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=\"logs.txt\""));
    Ok(response)
}

async fn post(visitor: &Visitor, route: &Route, request: Request<Incoming>) -> Result<Reply> {
    let (head, body) = request.into_parts();
    // `wharf console` sends the registry that its user prefers for short image names.
    let registry =
        head.headers.get(wharf_proto::CONTEXT_REGISTRY_HEADER).and_then(|value| value.to_str().ok());
    let body = Limited::new(body, MAX_FORM_BYTES).collect().await;
    let body = body.map_err(|_| {
        Status::invalid_argument("the form is incomplete or too large; for a large file, use: wharf apply")
    })?;
    actions::execute(visitor, &route.page, &Fields::parse(&body.to_bytes()), registry).await
}

pub(crate) fn respond_to_action(result: Result<Reply>) -> Response<Body> {
    match result {
        Ok(Reply::Show(parts)) => create_page(StatusCode::OK, parts),
        Ok(Reply::Open(page)) => {
            let mut response = create_page(StatusCode::OK, Markup::default());
            if let Ok(page) = HeaderValue::try_from(page) {
                response.headers_mut().insert(NEXT_PAGE, page);
            }
            response
        }
        Err(status) => create_page(choose_status(&status), render_notice(Err(&describe_error(&status)))),
    }
}

pub(crate) fn choose_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::PermissionDenied | Code::Unauthenticated => StatusCode::FORBIDDEN,
        Code::InvalidArgument => StatusCode::BAD_REQUEST,
        Code::Aborted | Code::AlreadyExists | Code::FailedPrecondition => StatusCode::CONFLICT,
        Code::Unavailable | Code::ResourceExhausted => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

pub(crate) fn create_page(status: StatusCode, html: Markup) -> Response<Body> {
    create_response(status, "text/html; charset=utf-8", Body::new(html.into_string()))
}

fn create_response(status: StatusCode, media_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    // The failure is probably temporary, so the browser loads the page again after 5 seconds.
    if status == StatusCode::SERVICE_UNAVAILABLE {
        response.headers_mut().insert(header::REFRESH, HeaderValue::from_static("5"));
    }
    for (name, value) in
        SECURITY_HEADERS.into_iter().chain([("content-type", media_type), ("cache-control", "no-store")])
    {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_sites_and_other_ports_of_this_host_are_refused() {
        let check = |origin: Option<&str>| {
            let origin = origin.map(|origin| (header::ORIGIN, origin.parse().unwrap()));
            is_from_own_page(
                &origin
                    .into_iter()
                    .chain([(header::HOST, HeaderValue::from_static("127.0.0.1:7481"))])
                    .collect(),
            )
        };
        assert!(check(Some("http://127.0.0.1:7481")));
        for origin in [None, Some("null"), Some("http://127.0.0.1:8080"), Some("http://127.0.0.1:7481.test")]
        {
            assert!(!check(origin), "{origin:?}");
        }
        assert!(!is_from_own_page(&HeaderMap::new()));
    }
}
