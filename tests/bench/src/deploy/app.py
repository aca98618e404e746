"""Application of `wharf-bench deploy`. Each round changes the line with PAGE."""

import signal
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

PAGE = "version 0"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        body = PAGE.encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


server = ThreadingHTTPServer(("", 8000), Handler)
# Closing the server waits for the requests in progress.
server.daemon_threads = False
# Without a handler, the first process of a container ignores SIGTERM, and Docker waits for 10 seconds.
signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
server.serve_forever(poll_interval=0.01)
server.server_close()
