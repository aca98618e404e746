"""Servers outside of the cluster, all on this host.

* Port 80 is a load balancer for the challenge HTTP-01. It asks all nodes in the file `nodes`, and answers only if they agree. While the
  file `hold` exists, it creates the file `held` and waits.
* Port 8080 has the DNS APIs `httpreq` and Cloudflare's. It passes the records on to Pebble's name server. Cloudflare's first record is created,
  but the answer is lost, so that the record is left over. Batches change its A and AAAA records. While the file `rate-limit` exists,
  it refuses all requests.
* Port 14001 is an ACME authority whose limit is reached. It asks for a pause in seconds, or at /date until a date.
"""

import base64
import email.utils
import hashlib
import http.client
import http.server
import ipaddress
import json
import pathlib
import socketserver
import ssl
import sys
import threading
import time
import urllib.parse
import uuid

DIRECTORY = pathlib.Path(sys.argv[1])
records = {}
has_lost_answer = threading.Event()
records_lock = threading.Lock()


def change_record(action, name, value=""):
    connection = http.client.HTTPConnection("127.0.0.1", 8055)
    connection.request("POST", f"/{action}-txt", json.dumps({"host": name, "value": value}))
    assert connection.getresponse().status == 200
    print(action, name)


def find_fault(record, others):
    """Returns the code and the message with which Cloudflare refuses an A or AAAA record."""
    address = ipaddress.ip_address(record["content"])
    same_name = [other for other in others if other["name"] == record["name"]]
    if record["type"] != {4: "A", 6: "AAAA"}[address.version]:
        return 9005, f"Content for {record['type']} record is invalid."
    if record["ttl"] != 1 and not 60 <= record["ttl"] <= 86400:
        return 9021, "Invalid TTL. Must be between 60 and 86400 seconds, or 1 for Automatic."
    if record["proxied"] and address in ipaddress.ip_network("10.0.0.0/8"):
        return 9003, f"Target {address} is not allowed for a proxied record."
    if any(other["content"] == record["content"] for other in same_name):
        return 81058, "An identical record already exists."
    return None


def apply_batch(batch):
    """Applies all changes in Cloudflare's order, or returns the first fault and applies none."""
    changed = dict(records)
    if any(change["id"] not in changed for change in batch.get("deletes", []) + batch.get("patches", [])):
        return 81044, "Record does not exist."
    for name in {changed.pop(change["id"])["name"] for change in batch.get("deletes", [])}:
        # The changes of a batch reach the name servers one by one.
        if all(record["name"] != name for record in changed.values()):
            print(name, "has lost its last address")
    patched = [{**changed.pop(change["id"]), **change} for change in batch.get("patches", [])]
    for record in patched + [{**change, "id": uuid.uuid4().hex} for change in batch.get("posts", [])]:
        if fault := find_fault(record, changed.values()):
            return fault
        changed[record["id"]] = record
    records.clear()
    records.update(changed)
    return None


class Server(http.server.ThreadingHTTPServer):
    def server_bind(self):
        # The original asks a name server for the name of this host.
        socketserver.TCPServer.server_bind(self)


class Handler(http.server.BaseHTTPRequestHandler):
    def answer(self, status, body):
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body if isinstance(body, bytes) else json.dumps(body).encode())


class Balancer(Handler):
    def do_GET(self):
        while (DIRECTORY / "hold").exists():
            (DIRECTORY / "held").touch()
            time.sleep(0.05)
        answers = set()
        for node in (DIRECTORY / "nodes").read_text().split():
            connection = http.client.HTTPConnection(node, 80, timeout=10)
            connection.request("GET", self.path, headers={"Host": self.headers["Host"]})
            response = connection.getresponse()
            answers.add((response.status, response.read()))
        self.answer(*(answers.pop() if len(answers) == 1 else (500, b"the nodes disagree")))


class DnsApi(Handler):
    def do_GET(self):
        if not self.is_authorized("Bearer token"):
            return
        if self.path.startswith("/zones/zone/dns_records?"):
            name = urllib.parse.parse_qs(self.path.partition("?")[2])["name"][0]
            with records_lock:
                found = [record for record in records.values() if record["name"] == name]
            self.answer(200, {"success": True, "result": found})
        else:
            # The token also sees the zone in the account from which the domain has moved.
            zones = [{"id": "former", "status": "moved"}, {"id": "zone", "status": "active"}]
            self.answer(200, {"success": True, "result": zones if self.path == "/zones?name=cloud.test" else []})

    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/zones/zone/dns_records/batch":
            self.answer_batch(body)
        elif self.path == "/zones/zone/dns_records" and self.is_authorized("Bearer token"):
            assert body["type"] == "TXT"
            key = hashlib.sha256((body["name"] + body["content"]).encode()).hexdigest()[:32]
            if key in records:
                error = {"code": 81058, "message": "An identical record already exists."}
                return self.answer(400, {"success": False, "errors": [error], "result": None})
            records[key] = {**body, "id": key}
            change_record("set", body["name"] + ".", body["content"].strip('"'))
            if not has_lost_answer.is_set():
                has_lost_answer.set()
                return self.answer(504, b"")
            self.answer(200, {"success": True, "result": records[key]})
        elif self.is_authorized("Basic " + base64.b64encode(b"user:password").decode()):
            change_record({"/present": "set", "/cleanup": "clear"}[self.path], body["fqdn"], body["value"])
            self.answer(200, {})

    def do_DELETE(self):
        if self.is_authorized("Bearer token"):
            change_record("clear", records.pop(self.path.removeprefix("/zones/zone/dns_records/"))["name"] + ".")
            self.answer(200, {"success": True, "result": {"id": "record"}})

    def answer_batch(self, batch):
        if not self.is_authorized("Bearer token"):
            return
        with records_lock:
            fault = apply_batch(batch)
        if fault:
            self.answer(400, {"success": False, "errors": [{"code": fault[0], "message": fault[1]}], "result": None})
        else:
            self.answer(200, {"success": True, "result": {}})

    def is_authorized(self, expected):
        if (DIRECTORY / "rate-limit").exists():
            self.send_response(429)
            self.send_header("Retry-After", "3")
            self.end_headers()
            return False
        if self.headers["Authorization"] != expected:
            self.answer(403, {"success": False, "errors": [{"message": "Invalid access token"}], "result": None})
        return self.headers["Authorization"] == expected


class BusyAuthority(Handler):
    def do_GET(self):
        self.send_response(429)
        self.send_header("Retry-After", email.utils.formatdate(time.time() + 7200, usegmt=True) if self.path == "/date" else "3600")
        body = json.dumps({"type": "urn:ietf:params:acme:error:rateLimited", "detail": f"too many requests for {self.path}"}).encode()
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(DIRECTORY / "pebble.pem", DIRECTORY / "pebble.key")
busy = Server(("", 14001), BusyAuthority)
busy.socket = context.wrap_socket(busy.socket, server_side=True)
threading.Thread(target=busy.serve_forever).start()
threading.Thread(target=Server(("", 8080), DnsApi).serve_forever).start()
server = Server(("", 80), Balancer)
print("listening")
server.serve_forever()
