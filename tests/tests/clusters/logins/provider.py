"""Strict provider of OpenID Connect on https://127.0.0.1:9443, with PKCE, the device flow and GitHub's tokens for jobs.

Its argument is a directory. It writes its authority to ca.pem there, and reads next.json for each token: "claims" has further
claims, and "key" names the key that signs. It publishes only that key, unless "published" names another one. "user_info" is the
answer of UserInfo, which fails without it, and "access_token" replaces the token that belongs to the identity token.
"""

import base64
import datetime
import hashlib
import ipaddress
import json
import pathlib
import secrets
import ssl
import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlencode, urlsplit

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa, utils

ISSUER = "https://127.0.0.1:9443"
DIRECTORY = pathlib.Path(sys.argv[1])
KEYS = {"RS256": rsa.generate_private_key(65537, 2048), "ES256": ec.generate_private_key(ec.SECP256R1())}
# Parameters with which each login has begun, by its code.
LOGINS = {}
ACCESS_TOKEN = secrets.token_urlsafe()


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def read_settings():
    return json.loads((DIRECTORY / "next.json").read_text())


def describe_key(name):
    numbers = KEYS[name].public_key().public_numbers()
    if name == "RS256":
        return {"kid": name, "kty": "RSA", "n": encode(numbers.n.to_bytes(256, "big")), "e": "AQAB"}
    x, y = (encode(number.to_bytes(32, "big")) for number in (numbers.x, numbers.y))
    return {"kid": name, "kty": "EC", "crv": "P-256", "x": x, "y": y}


def sign_token(audience, nonce=None, **more):
    settings = read_settings()
    name = settings["key"]
    claims = {"iss": ISSUER, "aud": audience, "iat": int(time.time()), "exp": int(time.time()) + 600, "nonce": nonce, **more, **settings["claims"]}
    signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": name, "kid": name}, claims))
    if name == "RS256":
        signature = KEYS[name].sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256())
    else:
        numbers = utils.decode_dss_signature(KEYS[name].sign(signed.encode(), ec.ECDSA(hashes.SHA256())))
        signature = b"".join(number.to_bytes(32, "big") for number in numbers)
    return f"{signed}.{encode(signature)}"


def begin_login(fields):
    assert fields["code_challenge_method"] == "S256" and "openid" in fields["scope"].split()
    code = secrets.token_urlsafe()
    LOGINS[code] = fields
    return code


def exchange_code(fields):
    is_device = fields["grant_type"] == "urn:ietf:params:oauth:grant-type:device_code"
    code = fields["device_code" if is_device else "code"]
    login = LOGINS[code]
    if is_device and not login.get("is_confirmed"):
        login["is_confirmed"] = True
        return 400, {"error": "authorization_pending"}
    del LOGINS[code]
    challenge = encode(hashlib.sha256(fields["code_verifier"].encode()).digest())
    if challenge != login["code_challenge"] or fields.get("redirect_uri") != login.get("redirect_uri"):
        return 400, {"error": "invalid_grant"}
    at_hash = encode(hashlib.sha256(ACCESS_TOKEN.encode()).digest()[:16])
    token = sign_token(fields["client_id"], login.get("nonce"), at_hash=at_hash)
    return 200, {"id_token": token, "access_token": read_settings().get("access_token", ACCESS_TOKEN)}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        url = urlsplit(self.path)
        form = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
        fields = dict(parse_qsl(url.query) + parse_qsl(form))
        if url.path == "/.well-known/openid-configuration":
            urls = {f"{name}_endpoint": f"{ISSUER}/{name}" for name in ("authorization", "token", "device_authorization", "userinfo")}
            self.reply(200, {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys", **urls})
        elif url.path == "/keys":
            settings = read_settings()
            self.reply(200, {"keys": [describe_key(settings.get("published", settings["key"]))]})
        elif url.path == "/authorization":
            result = urlencode({"code": begin_login(fields), "state": fields["state"], "iss": ISSUER})
            self.reply(302, {}, location=f"{fields['redirect_uri']}?{result}")
        elif url.path == "/device_authorization":
            page = {"user_code": "ABCD-EFGH", "verification_uri": f"{ISSUER}/device"}
            self.reply(200, {"device_code": begin_login(fields), "interval": 1, "expires_in": 600, **page})
        elif url.path == "/token":
            self.reply(*exchange_code(fields))
        elif url.path == "/userinfo":
            settings = read_settings()
            if self.headers["authorization"] != "Bearer " + settings.get("access_token", ACCESS_TOKEN):
                return self.reply(401, {"error": "invalid_token"})
            self.reply(200 if "user_info" in settings else 503, settings.get("user_info", {}))
        elif url.path == "/job" and self.headers["authorization"] == "Bearer of-the-runner" and "api-version" in fields:
            self.reply(200, {"value": sign_token(fields["audience"])})
        else:
            self.reply(404, {})

    do_POST = do_GET

    def reply(self, status, document, **headers):
        body = json.dumps(document).encode()
        self.send_response(status)
        for name, value in {"content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)


def create_certificate(name, key, authority_key, *critical_extensions):
    now, day = datetime.datetime.now(datetime.timezone.utc), datetime.timedelta(days=1)
    issuer, subject = (x509.Name.from_rfc4514_string(f"CN={text}") for text in ("authority", name))
    builder = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), now - day, now + day)
    for extension in critical_extensions:
        builder = builder.add_extension(extension, critical=True)
    # Since version 3.13, Python demands these identifiers, and the key usage of an authority.
    builder = builder.add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    builder = builder.add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(authority_key.public_key()), critical=False)
    return builder.sign(authority_key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def serve():
    authority, key = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
    others = "digital_signature content_commitment key_encipherment data_encipherment key_agreement crl_sign encipher_only decipher_only"
    usage = x509.KeyUsage(key_cert_sign=True, **dict.fromkeys(others.split(), False))
    (DIRECTORY / "ca.pem").write_bytes(create_certificate("authority", authority, authority, x509.BasicConstraints(True, None), usage))
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    private = key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (DIRECTORY / "server.pem").write_bytes(create_certificate("server", key, authority, names) + private)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(DIRECTORY / "server.pem")
    server = ThreadingHTTPServer(("127.0.0.1", 9443), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    print("running on", ISSUER, flush=True)
    server.serve_forever()


serve()
