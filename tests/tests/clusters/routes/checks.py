"""Checks what clients get from the routes in compose.yaml."""

import asyncio
import base64
import hashlib
import json
import os
import socket
import ssl
import struct
import subprocess
import sys
import time
import unittest
import urllib.parse
import urllib.request

import grpc
from clients import NODES, TLS, open_channel, open_session, wharf

OWN_ADDRESS = "10.88.0.2"


def exchange(*parts, pause=0.0):
    """Sends bytes to port 80, and returns all that arrives until the proxy closes the connection."""
    with socket.create_connection((NODES[0], 80), timeout=60) as connection:
        for part in parts:
            connection.sendall(part)
            time.sleep(pause)
        answer = b""
        try:
            while chunk := connection.recv(1 << 16):
                answer += chunk
        except ConnectionResetError:
            pass
        return answer


def get_raw(target, host="plain.test", headers="", before=b""):
    return exchange(before + f"GET {target} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n".encode())


def parse_body(answer):
    return json.loads(answer.split(b"\r\n\r\n", 1)[1])


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.1)
    return result


class Requests(unittest.IsolatedAsyncioTestCase):
    async def asyncSetUp(self):
        asyncio.get_running_loop().set_debug(False)
        self.session = await self.enterAsyncContext(open_session(NODES[0]))

    async def fetch(self, url, method="GET", **options):
        response = await self.session.request(method, url, allow_redirects=False, **options)
        await response.read()
        return response

    async def describe(self, url, **options):
        response = await self.fetch(url, **options)
        self.assertEqual(response.status, 200)
        return await response.json()

    async def test_each_node_reaches_all_tasks(self):
        for node in NODES:
            async with open_session(node) as session:
                tasks = {(await (await session.get("https://app.test/")).json())["task"] for _ in range(4)}
                self.assertEqual(len(tasks), 2)
                self.assertIn("nobody", await (await session.get("http://local.test/passwd")).text())
        await self.describe("https://one.any.test/")

    async def test_http_leads_to_https(self):
        for method, status in ("GET", 301), ("POST", 308):
            response = await self.fetch("http://app.test/a?b=c", method)
            self.assertEqual((response.status, response.headers["Location"]), (status, "https://app.test/a?b=c"))
        response = await self.fetch("http://books.old.test/12")
        self.assertEqual((response.status, response.headers["Location"]), (302, "https://shop.test/books/12"))

    async def test_tasks_learn_the_true_origin(self):
        forged = {"X-Forwarded-For": "192.0.2.1", "X_Real_IP": "192.0.2.1", "Forwarded": "for=192.0.2.1", "Proxy": "evil"}
        headers = (await self.describe("https://app.test/", headers=forged | {"Connection": "X-Own, X-Forwarded-Proto", "X-Own": "1"}))["headers"]
        del headers["accept"], headers["accept-encoding"], headers["user-agent"]
        origin = {"x-forwarded-for": OWN_ADDRESS, "x-real-ip": OWN_ADDRESS, "x-forwarded-proto": "https", "x-forwarded-port": "443"}
        self.assertEqual(headers, origin | {"host": "app.test", "x-forwarded-host": "app.test"})

    async def test_http2(self):
        command = ["curl", "-sk", "--http2", "--resolve", f"app.test:443:{NODES[0]}", "-w", "\n%{http_version}", "-d", "text"]
        body, version = subprocess.check_output([*command, "-H", "Cookie: a=1", "-H", "Cookie: b=2", "https://app.test/?q"]).split(b"\n")
        self.assertIn(b"HTTP/2 503", subprocess.check_output(["curl", "-skI", "--resolve", f"shop.test:443:{NODES[0]}", "https://shop.test/private"]))
        seen = json.loads(body)
        self.assertEqual((version, seen["target"], seen["body"], seen["headers"]["cookie"]), (b"2", "/?q", "text", "a=1; b=2"))

    async def test_streams_are_not_buffered(self):
        for url in "https://app.test/download?type=text/event-stream", "https://shop.test/api/download?type=text/plain":
            async with self.session.get(url + "&parts=2&size=10&pause=600") as response:
                self.assertEqual(await asyncio.wait_for(response.content.readline(), 60), b"xxxxxxxxx\n")

    async def test_large_bodies(self):
        data = bytes(range(256)) * 3000
        self.assertEqual(await (await self.fetch("https://app.test/upload", "PUT", data=data, expect100=True)).text(), hashlib.sha256(data).hexdigest())
        # The client reads late, so the response waits in all buffers.
        async with self.session.get("https://app.test/download?parts=30&size=500000") as response:
            await asyncio.sleep(1.5)
            self.assertEqual(len(await response.read()), 15_000_000)
        self.assertEqual((await self.fetch("https://app.test/", "HEAD")).status, 200)

    async def test_websocket_and_grpc(self):
        async with self.session.ws_connect("https://app.test/socket") as connection:
            await connection.send_str("hello")
            self.assertEqual(await connection.receive_str(), "hello")
        async with open_channel(NODES[0], "rpc.test") as channel:
            call = channel.stream_stream("/test/Echo")()
            for message in b"one", b"two":
                await call.write(message)
                self.assertEqual(await call.read(), message)
            await call.done_writing()
            self.assertEqual(await call.code(), grpc.StatusCode.OK)
            failed = channel.unary_unary("/test/Fail")(b"")
            self.assertEqual((await failed.code(), await failed.details()), (grpc.StatusCode.NOT_FOUND, "no such thing"))

    async def test_middlewares_change_requests_and_responses(self):
        seen = await self.describe("https://www.shop.test/api/a%20b?c")
        self.assertEqual((seen["target"], seen["headers"]["x-forwarded-prefix"], seen["headers"]["x-shop"]), ("/a%20b?c", "/api", "one"))
        response = await self.fetch("https://shop.test/api/download?parts=3&size=5000", headers={"Origin": "https://app.test"})
        self.assertEqual(len(await response.text()), 15000)
        names = "Content-Encoding", "Strict-Transport-Security", "Access-Control-Allow-Origin", "Server"
        self.assertEqual([response.headers.get(name) for name in names], ["gzip", "max-age=600", "https://app.test", None])

    async def test_a_cookie_keeps_the_task(self):
        first = await self.fetch("https://shop.test/")
        cookie = {"Cookie": first.headers["Set-Cookie"].split(";")[0]}
        tasks = {(await self.describe("https://shop.test/", headers=cookie))["task"] for _ in range(4)}
        self.assertEqual(tasks, {(await first.json())["task"]})

    async def test_passwords(self):
        for user, status in ("anna", 200), ("ben", 200), ("cleo", 200), ("dora", 401):
            for password, expected in ("secret", status), ("wrong", 401), ("", 401), ("secret", status):
                header = {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}
                self.assertEqual((await self.fetch("https://shop.test/admin", headers=header)).status, expected, (user, password))

    async def test_no_spelling_of_a_path_avoids_its_route(self):
        paths = {"/x/../admin": 401, "//admin": 401, "/%61dmin": 401, "/%2e/admin": 401, "/%2Fadmin": 400, "/;x/admin": 400, "/\\admin": 400, "/a%2Fb;c": 200, "/x/..%2fadmin": 400}
        for path, status in (paths | {"/x/..;/admin": 400, "/api../admin": 400, "/private": 503, "/guarded": 503}).items():
            command = ["curl", "-sko", "/dev/null", "--path-as-is", "--resolve", f"shop.test:443:{NODES[0]}", "-w", "%{http_code}"]
            self.assertEqual(int(subprocess.check_output([*command, "https://shop.test" + path])), status, path)

    async def test_another_service_decides(self):
        self.assertEqual((await self.fetch("https://sso.test/")).headers["Location"], "https://login.test/")
        forged = {"Cookie": "session=anna", "Remote-User": "root", "Remote_User": "root", "Remote-Groups": "admins"}
        seen = await self.describe("https://sso.test/a?b", method="POST", data="text", headers=forged)
        self.assertEqual({name: value for name, value in seen["headers"].items() if name.startswith("remote")}, {"remote-user": "anna /a?b"})
        self.assertEqual(seen["body"], "text")

    async def test_limits(self):
        async def send_without_length():
            yield b"x" * 1001

        for data, status in (b"x" * 1000, 200), (b"x" * 1001, 413), (send_without_length(), 413):
            async with open_session(NODES[0]) as session:
                self.assertEqual((await session.post("http://small.test/", data=data)).status, status)
        self.assertEqual([(await self.fetch("http://rare.test/")).status for _ in range(3)], [200, 200, 429])
        # The client reads the refusal only when it has sent everything.
        self.assertIn(b" 413 ", exchange(b"POST / HTTP/1.1\r\nHost: small.test\r\nContent-Length: 9000000\r\n\r\n" + b"x" * 9000000)[:15])
        self.assertIn(b" 431 ", get_raw("/", headers=f"Big: {'x' * 70000}\r\n")[:15])

    async def test_a_slow_header_is_cut_off(self):
        reader, writer = await asyncio.open_connection(NODES[0], 80)
        writer.write(b"GET / HTTP/1.1\r\nHost: plain.test\r\nSlow: ")
        ended = asyncio.ensure_future(reader.read())
        for _ in range(200):
            writer.write(b"x")
            if (await asyncio.wait([ended], timeout=0.3))[0]:
                break
        self.assertTrue(ended.done() and (ended.exception() or ended.result() == b""))
        writer.close()

    async def test_requests_may_arrive_in_any_parts(self):
        request = b"POST /a HTTP/1.1\r\nHost: plain.test\r\nContent-Length: 4\r\n\r\nbody"
        last = b"GET /last HTTP/1.1\r\nHost: plain.test\r\nConnection: close\r\n\r\n"
        answer = exchange(request[:9], request[9:-2], request[-2:] + request + request[:20], request[20:], last, pause=1.2)
        self.assertEqual((answer.count(b'"body": "body"'), answer.count(b"HTTP/1.1 200")), (3, 4))

    async def test_no_request_is_smuggled(self):
        hidden = b"GET /hidden HTTP/1.1\r\nHost: plain.test\r\n\r\n"
        start = b"POST / HTTP/1.1\r\nHost: plain.test\r\n"
        for headers in (
            b"Content-Length: 0\r\nContent-Length: 44\r\n",
            b"Transfer-Encoding: gzip, chunked\r\nConnection: close\r\n",
            b"Transfer-Encoding : chunked\r\n",
            b"Transfer-Encoding: xchunked\r\n",
            b"Host: app.test\r\nConnection: close\r\n",
        ):
            answer = exchange(start + headers + b"\r\n0\r\n\r\n" + hidden)
            self.assertEqual((answer[:12], answer.count(b"HTTP/1.1 ")), (b"HTTP/1.1 400", 1), headers)
        self.assertNotIn(b"/hidden", exchange(start + b"Content-Length: 49\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n" + hidden))
        self.assertNotIn("upgrade", parse_body(get_raw("/", headers="Upgrade: h2c\r\nConnection: Upgrade\r\n"))["headers"])
        self.assertIn(b" 400 ", get_raw("/", host="plain.test:80@app.test")[:15])
        # The proxy refuses the request before its body arrives.
        with socket.create_connection((NODES[0], 80), timeout=60) as connection:
            connection.sendall(b"POST / HTTP/1.1\r\nHost: unknown.test\r\nContent-Length: %d\r\n\r\n" % len(hidden))
            self.assertIn(b" 404 ", connection.recv(1 << 16))
            connection.sendall(hidden)
            self.assertNotIn(b"/hidden", connection.recv(1 << 16))

    async def test_old_tls_is_refused(self):
        for version, ciphers, works in ("-tls1_1", "ALL", False), ("-tls1_2", "AES256-SHA:ECDHE-ECDSA-AES128-SHA", False), ("-tls1_2", "ECDHE", True):
            command = ["openssl", "s_client", "-connect", f"{NODES[0]}:443", version, "-cipher", ciphers + ":@SECLEVEL=0"]
            self.assertEqual(subprocess.run(command, input=b"", capture_output=True).returncode == 0, works, (version, ciphers))
        with self.assertRaisesRegex(ssl.SSLCertVerificationError, "mismatch"), socket.create_connection((NODES[0], 443)) as connection:
            TLS.wrap_socket(connection, server_hostname="unknown.test")

    async def test_the_log_explains_errors_that_visitors_see(self):
        cases = {
            "http://unknown.test/": (404, "no route matches"),
            "https://closed.test/": (502, "Connection refused"),
            "https://app.test/break": (502, "has not answered"),
            "https://shop.test/private": (503, "no label defines the middleware guard"),
            "http://office.test/": (403, "is not in the allowed ranges"),
        }
        for url, (status, cause) in cases.items():
            response = await self.fetch(url + "?token=secret")
            self.assertEqual(response.status, status, url)
            self.assertNotIn(cause, await response.text())
            wait_until(lambda: cause in wharf("proxy", "logs", "--problems"))
        self.assertNotIn("secret", wharf("proxy", "logs", "-n", "1000", "-o", "json"))


class Console(unittest.TestCase):
    def test_broken_routes_are_problems(self):
        console = self.enterContext(subprocess.Popen([os.environ["WHARF"], "console", "--no-browser"], stdout=subprocess.PIPE, text=True))
        self.addCleanup(console.terminate)
        browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
        start = browser.open(console.stdout.readline().strip()).url
        for page in "./", "stack?name=site", "service?name=site/app":
            text = browser.open(urllib.parse.urljoin(start, page)).read().decode()
            self.assertIn("shop.test (route broken of site/app) serves nobody", text)
            self.assertNotIn("route shop of", text.lower())


class Balancers(unittest.TestCase):
    def tearDown(self):
        wharf("proxy", "set", "--trusted-proxies", "", "--proxy-protocol", "")
        wait_until(lambda: b" 200 " in get_raw("/")[:15])

    def test_trusted_headers(self):
        wharf("proxy", "set", "--trusted-proxies", "10.88.0.0/24")
        headers = "X-Forwarded-For: 1.1.1.1, 192.0.2.7\r\nX-Forwarded-Proto: https\r\n"
        seen = parse_body(wait_until(lambda: b" 200 " in (answer := get_raw("/", "app.test", headers))[:15] and answer))["headers"]
        self.assertEqual((seen["x-forwarded-for"], seen["x-real-ip"]), (f"1.1.1.1, 192.0.2.7, {OWN_ADDRESS}", "192.0.2.7"))

    def test_proxy_protocol(self):
        text = b"PROXY TCP4 192.0.2.7 10.88.0.31 40000 80\r\n"
        binary = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0f" + socket.inet_aton("192.0.2.7") + socket.inet_aton(NODES[0]) + struct.pack(">HHBH", 40000, 80, 4, 0)
        self.assertIn(b" 400 ", get_raw("/", "office.test", before=text)[:15])
        wharf("proxy", "set", "--proxy-protocol", OWN_ADDRESS)
        wait_until(lambda: get_raw("/") == b"")
        for header in text, binary:
            self.assertEqual(parse_body(get_raw("/", "office.test", before=header))["headers"]["x-forwarded-for"], "192.0.2.7")


unittest.main(argv=[sys.argv[0], "Requests", "Console", "Balancers"])
