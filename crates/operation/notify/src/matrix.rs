//! Sends notifications to rooms of Matrix, with its client-server API. They are not encrypted end to end.
//!
//! A delivery has up to four steps: log in (unless the URL contains an access token), list the user's rooms
//! (if the URL names none), join each room that is named by an alias, and send the message to each room.

use std::collections::BTreeMap;

use anyhow::ensure;
use serde_json::{Value, json};
use url::Url;

use crate::{
    Failure,
    delivery::{Delivered, DeliveryState, HttpClient, add_recipient_position},
    hook::Request,
    options::{Options, locate_server, read_login},
    response::Response,
};
use wharf_model::{Message, ids::Timestamp};

/// Largest number of rooms of one target.
const MAX_ROOMS: usize = 10;

/// Settings of a notification target that posts to Matrix rooms.
pub struct Matrix {
    pub(crate) server: Url,
    /// Name of the user; empty if `secret` is an access token.
    user: String,
    /// Password of the user, or an access token.
    secret: String,
    /// Ids (`!ID`) and aliases (`#ALIAS:SERVER`) of rooms. If it is empty, messages go to all rooms of the
    /// user.
    rooms: Vec<String>,
}

/// Results of logins and joins, cached between messages. The homeserver Synapse allows only five logins and
/// ten joins in a row.
#[derive(Default)]
pub(crate) struct Session {
    access_token: Option<String>,
    /// Ids of rooms by their aliases.
    room_ids: BTreeMap<String, String>,
}

impl Matrix {
    pub(crate) fn parse(url: &Url, mut options: Options) -> anyhow::Result<Self> {
        const FORMS: &str =
            "write matrix://USER:PASSWORD@HOST/?rooms=ROOM or matrix://:TOKEN@HOST/?rooms=ROOM";
        let (user, secret) = read_login(url);
        // A password is sent as JSON, but an access token must be valid in a header.
        let is_secret_valid = !user.is_empty() || secret.bytes().all(|byte| byte.is_ascii_graphic());
        ensure!(!secret.is_empty() && is_secret_valid && url.path().len() <= 1, "{FORMS}");
        // Users may omit the `#` of an alias, which they would have to escape in the URL.
        let add_sigil = |room: String| if room.starts_with(['!', '#']) { room } else { format!("#{room}") };
        let rooms: Vec<String> = options.take_list(&["rooms", "room"]).into_iter().map(add_sigil).collect();
        ensure!(rooms.len() <= MAX_ROOMS, "it has more than {MAX_ROOMS} rooms");
        ensure!(
            rooms.iter().all(|room| room.starts_with('!') || room.contains(':')),
            "write a room as !ID or as ALIAS:SERVER"
        );
        let server = locate_server(url, &mut options, "/", FORMS)?;
        options.finish(&[])?;
        Ok(Matrix { server, user, secret, rooms })
    }

    /// Sends a message to the rooms that have not accepted it yet. `cluster` is the id of the cluster.
    ///
    /// # Errors
    /// When the message has to be sent again. A room's refusal is not an error if another room has accepted
    /// the message, unless it is a test message.
    pub async fn deliver(
        &self,
        client: &impl HttpClient,
        state: &mut DeliveryState,
        message: &Message,
        cluster: &str,
        now: Timestamp,
    ) -> Result<Delivered, Failure> {
        let mut api = Api { matrix: self, client, session: &mut state.matrix, cluster, now };
        api.log_in().await?;
        let rooms = if self.rooms.is_empty() { api.list_joined_rooms().await? } else { self.rooms.clone() };
        let mut failures = Vec::new();
        for (index, room) in rooms.iter().enumerate() {
            if state.accepted.contains(message, room) {
                continue;
            }
            match api.send_message(room, message).await {
                Ok(()) => state.accepted.add(message, room),
                Err(failure) => failures.push(add_recipient_position(failure, "room", index, rooms.len())),
            }
        }
        state.accepted.conclude(message, failures)
    }

    fn create_request(&self, method: &str, path: &[&str], body: Option<&Value>) -> Request {
        let mut url = self.server.clone();
        // This fails only for a URL without a host.
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.clear().extend(["_matrix", "client", "v3"]).extend(path);
        }
        let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        Request {
            method: method.to_owned(),
            url,
            headers,
            body: body.map(Value::to_string).unwrap_or_default(),
        }
    }
}

/// Client of the Matrix API for one delivery attempt.
struct Api<'a, C> {
    matrix: &'a Matrix,
    client: &'a C,
    session: &'a mut Session,
    cluster: &'a str,
    now: Timestamp,
}

impl<C: HttpClient> Api<'_, C> {
    /// Returns the access token from the URL or from the cache. If there is none, it logs in with the
    /// password.
    async fn log_in(&mut self) -> Result<String, Failure> {
        let Matrix { user, secret, .. } = self.matrix;
        if user.is_empty() {
            return Ok(secret.clone());
        }
        if let Some(token) = &self.session.access_token {
            return Ok(token.clone());
        }
        // Without a fixed `device_id`, each login would add a device to the account.
        let body = json!({
            "type": "m.login.password",
            "identifier": {"type": "m.id.user", "user": user},
            "password": secret,
            "device_id": format!("wharf-{}", self.cluster),
        });
        let response = self.client.send(self.matrix.create_request("POST", &["login"], Some(&body))).await?;
        response.check_status(&[(429, "the user logs in too often; use an access token")], self.now)?;
        let token = read_text(&response.parse_json(), "access_token")?;
        Ok(self.session.access_token.insert(token).clone())
    }

    async fn call(&mut self, method: &str, path: &[&str], body: Option<&Value>) -> Result<Value, Failure> {
        let request = self.matrix.create_request(method, path, body);
        let mut response = self.send_with_token(request.clone()).await?;
        // A later login of the same device can invalidate the cached token, so the call is retried after a
        // new login.
        if response.status == 401 && self.session.access_token.take().is_some() {
            response = self.send_with_token(request).await?;
        }
        response.check_status(
            &[(403, "the user may not write to the room; invite it, and let it join")],
            self.now,
        )?;
        Ok(response.parse_json())
    }

    async fn send_with_token(&mut self, mut request: Request) -> Result<Response, Failure> {
        let token = self.log_in().await?;
        request.headers.push(("authorization".to_owned(), format!("Bearer {token}")));
        self.client.send(request).await
    }

    async fn list_joined_rooms(&mut self) -> Result<Vec<String>, Failure> {
        let answer = self.call("GET", &["joined_rooms"], /* body */ None).await?;
        let rooms = answer["joined_rooms"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let rooms: Vec<String> = rooms.map(str::to_owned).collect();
        if rooms.is_empty() || rooms.len() > MAX_ROOMS {
            return Err(Failure::permanent(format!(
                "the user is in no room, or in more than {MAX_ROOMS}; add rooms=ROOM to the URL"
            )));
        }
        Ok(rooms)
    }

    /// Returns the id of a room. The user joins a room that is named by an alias.
    async fn find_room_id(&mut self, room: &str) -> Result<String, Failure> {
        if !room.starts_with('#') {
            return Ok(room.to_owned());
        }
        if let Some(id) = self.session.room_ids.get(room) {
            return Ok(id.clone());
        }
        let id = read_text(&self.call("POST", &["join", room], Some(&json!({}))).await?, "room_id")?;
        self.session.room_ids.insert(room.to_owned(), id.clone());
        Ok(id)
    }

    async fn send_message(&mut self, room: &str, message: &Message) -> Result<(), Failure> {
        let id = self.find_room_id(room).await?;
        // The server drops a repetition with the same transaction id.
        let transaction = format!("{}-{}", self.cluster, message.number);
        let text = format!("{}\n{}", message.title, message.text);
        // The empty `m.mentions` keeps user names in the text from notifying these users.
        let body = json!({"msgtype": "m.text", "body": text, "m.mentions": {}});
        let path = ["rooms", id.as_str(), "send", "m.room.message", transaction.as_str()];
        let answer = self.call("PUT", &path, Some(&body)).await;
        // The user may have been removed from the room, or the alias may now refer to another room. So the
        // cached id is dropped, which makes the next attempt join again.
        if answer.is_err() {
            self.session.room_ids.remove(room);
        }
        read_text(&answer?, "event_id").map(drop)
    }
}

fn read_text(answer: &Value, field: &str) -> Result<String, Failure> {
    let text = answer[field].as_str().map(str::to_owned);
    text.ok_or_else(|| {
        Failure::new("the server does not answer like Matrix; use the host of the homeserver's API")
    })
}
