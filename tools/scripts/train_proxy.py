"""Sends a mixed load through a proxy, so that an instrumented build records a profile for the compiler.

Usage, as root: train_proxy.py PROGRAM DIRECTORY [FACTOR]. The profile is DIRECTORY/proxy.profraw.
The compiler optimises code that the load does not reach for size. So the load has every common kind of request.
"""

import json
import os
import socket
import subprocess
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

BROWSER_HEADERS = [
    "Accept: text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8",
    "Accept-Encoding: gzip, deflate, br",
    "Accept-Language: en-GB,en;q=0.9",
    "Cookie: session=0123456789abcdef0123456789abcdef; theme=dark",
    "Referer: https://shop.test/",
    "Sec-Fetch-Mode: navigate",
]
BROWSER = [f"-H{header}" for header in BROWSER_HEADERS]
# Number of requests (times FACTOR), host, path and options of curl.
LOADS = [
    (100, "api.test", "/small", []),
    (30, "api.test", "/small", ["--data", '{"name": "order"}']),
    (5, "api.test", "/small", ["-HConnection: close"]),
    (40, "api.test", "/chunked", BROWSER),
    (3, "api.test", "/large", BROWSER),
    (20, "shop.test", "/small", BROWSER),
    (10, "shop.test", "/chunked", BROWSER),
]
MIDDLEWARES = [
    {"SetResponseHeaders": [["X-Frame-Options", "DENY"]]},
    {"Compress": {"min_bytes": 1024, "excluded_types": []}},
]
TEXT = "".join(f"<li>Article {number * number}</li>\n" for number in range(10_000)).encode()


class Task(BaseHTTPRequestHandler):
    """Web server behind the proxy."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    wbufsize = 1 << 16

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.send_header("Connection", "keep-alive")
        if self.path.startswith("/chunked"):
            body = b"1000\r\n" + TEXT[:0x1000] + b"\r\n0\r\n\r\n"
            self.send_header("Transfer-Encoding", "chunked")
        else:
            body = TEXT if self.path.startswith("/large") else TEXT[:200]
            self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_GET

    def log_message(self, *_):
        pass


class TaskServer(ThreadingHTTPServer):
    request_queue_size = 128


class Proxy:
    """Process of the proxy, controlled as by an agent (crates/cluster/routes/src/control.rs)."""

    def __init__(self, program, directory):
        self.socket_path = str(directory / "socket")
        # The directory becomes the root directory of the proxy.
        environment = {**os.environ, "LLVM_PROFILE_FILE": "proxy.profraw"}
        command = [program, self.socket_path, directory]
        self.process = subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.PIPE)
        if self.process.stdout.readline() != b"ready\n":
            sys.exit(f"error: {program} does not start; see its message above")
        # The profiler has created its file as root, but writes it after the proxy has changed its user.
        (directory / "proxy.profraw").unlink(missing_ok=True)

    def call(self, request, sockets=()):
        message = json.dumps(request).encode()
        with socket.socket(socket.AF_UNIX) as stream:
            stream.connect(self.socket_path)
            socket.send_fds(stream, [message[:1]], [each.fileno() for each in sockets])
            stream.sendall(message[1:])
            stream.shutdown(socket.SHUT_WR)
            if problem := json.loads(stream.makefile().read() or "{}").get("problem"):
                sys.exit(f"error: the proxy refuses its settings: {problem}")

    def listen(self):
        """Returns the ports for HTTP and HTTPS."""
        create = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout - -subj /CN=test"
        pem = subprocess.run(create.split(), capture_output=True, check=True, text=True).stdout
        certificate = {"id": "test", "names": [], "rank": 0, "expires": 2**63, "chain": pem, "key": pem}
        self.call({"SetCertificates": [[certificate], []]})
        listeners = [socket.create_server(("127.0.0.1", 0)) for _ in range(2)]
        self.call({"Listen": ["Http", "Https"]}, listeners)
        return [listener.getsockname()[1] for listener in listeners]

    def set_routes(self, task_port, access_log):
        pool = {"services": [1], "port": {"Fixed": task_port}, "scheme": "Http"}
        target = {"Tasks": {"name": "web", "pool": pool, "replaces_host": False}}
        common = {"stack": "shop", "serves_http": True, "serves_https": True, "target": target}
        hosts = {"api.test": [], "shop.test": MIDDLEWARES}
        routes = [{**common, "name": host, "rule": {"Host": host}, "steps": steps} for host, steps in hosts.items()]
        self.call({"SetServers": {"1": [{"address": "127.0.0.1"}]}})
        self.call({"SetTable": {"options": {"access_log": access_log}, "routes": routes}})


def send_loads(url, version, factor):
    for count, host, path, options in LOADS:
        curl = ["curl", "--no-progress-meter", "--fail", "--fail-early", "--insecure", "--noproxy", "*", version]
        request = [f"-HHost: {host}", *options, f"{url}{path}?page=[1-{count * factor}]"]
        subprocess.run([*curl, "--parallel", "--parallel-max", "16", *request], stdout=subprocess.DEVNULL, check=True)


def train(program, directory, factor=10):
    task = TaskServer(("127.0.0.1", 0), Task)
    threading.Thread(target=task.serve_forever, daemon=True).start()
    proxy = Proxy(program, directory)
    try:
        http_port, https_port = proxy.listen()
        for access_log in ["All", "Off"]:
            proxy.set_routes(task.server_port, access_log)
            send_loads(f"http://127.0.0.1:{http_port}", "--http1.1", factor)
            send_loads(f"https://127.0.0.1:{https_port}", "--http1.1", factor)
            send_loads(f"https://127.0.0.1:{https_port}", "--http2", factor)
        # The profile is written when the process exits by itself.
        proxy.call("Stop")
        proxy.process.wait()
    finally:
        proxy.process.kill()


if __name__ == "__main__":
    train(Path(sys.argv[1]).resolve(), Path(sys.argv[2]).resolve(), *map(int, sys.argv[3:]))
