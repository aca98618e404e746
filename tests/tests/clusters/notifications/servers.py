"""Mail servers, a receiver of webhooks, and stand-ins for Matrix and healthchecks.io. Prints a line of JSON for all that they get.

Arguments: the certificate, its key, the password for mail, and the key of the webhooks.
"""

import asyncio
import email
import email.policy
import http.server
import json
import ssl
import sys
import threading
import time

from aiosmtpd.smtp import SMTP, AuthResult
from standardwebhooks import Webhook

certificate, key, password, signing_key = sys.argv[1:]


def report(**fields):
    sys.stdout.write(json.dumps({"time": time.time(), **fields}) + "\n")


class Mailbox:
    async def handle_RCPT(self, server, session, envelope, address, options):
        if address.startswith("gone@"):
            return f"550 5.1.1 <{address}> is unknown"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
        report(at=",".join(envelope.rcpt_tos), title=str(mail["subject"]), message=mail.get_content())
        return "250 OK"


def check_login(server, session, envelope, mechanism, login):
    return AuthResult(success=(login.login, login.password) == (b"wharf", password.encode()), handled=False)


class Receiver(http.server.BaseHTTPRequestHandler):
    pauses = {"/busy": "4", "/paused": "3600"}

    def do_GET(self):
        report(at=self.path)
        self.answer(200, b"OK" if self.path == "/alive" else b"OK (not found)")

    def do_PUT(self):
        message = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.headers["authorization"] != "Bearer token":
            self.answer(401, b'{"errcode": "M_UNKNOWN_TOKEN"}')
        elif self.path.startswith("/_matrix/client/v3/rooms/!ops/send/m.room.message/"):
            report(at="!ops", **message)
            self.answer(200, b'{"event_id": "$1"}')
        else:
            self.answer(403, b'{"errcode": "M_FORBIDDEN"}')

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/_matrix/client/v3/login":
            report(at="login")
            is_valid = json.loads(body)["password"] == password
            return self.answer(200, b'{"access_token": "token"}') if is_valid else self.answer(403)
        message = Webhook(signing_key).verify(body, dict(self.headers))
        report(at=self.path, id=self.headers["webhook-id"], **message)
        if self.path == "/moved":
            self.answer(307, Location="/elsewhere")
        elif self.path == "/picky" and "shop" in message["title"]:
            self.answer(400)
        elif self.path in self.pauses and message["type"] != "test":
            self.answer(429, **{"Retry-After": self.pauses.pop(self.path)})
        else:
            self.answer(204)

    def answer(self, status, body=b"", **headers):
        self.send_response_only(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


async def main():
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    loop = asyncio.get_running_loop()

    def serve(**options):
        return lambda: SMTP(Mailbox(), hostname="mail", authenticator=check_login, **options)

    await loop.create_server(serve(tls_context=tls, require_starttls=True, auth_required=True), "0.0.0.0", 587)
    only_login = serve(auth_required=True, auth_require_tls=False, auth_exclude_mechanism=["PLAIN"])
    await loop.create_server(only_login, "0.0.0.0", 465, ssl=tls)
    await loop.create_server(serve(), "0.0.0.0", 25)
    # Unlike `HTTPServer`, this looks up no name.
    receiver = http.server.socketserver.ThreadingTCPServer(("0.0.0.0", 80), Receiver)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    report(at="ready")
    await asyncio.Event().wait()


asyncio.run(main())
