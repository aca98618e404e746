"""Serves the files of a release as GitHub does, until it is ended.

Arguments: the directory, the release's tag, and a file to which the server writes its port. Each address of a file redirects to a
store. Like S3, the store reads a plus sign as a space.
"""

import sys
from functools import partial
from http import HTTPStatus
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

directory, tag, port_file = sys.argv[1:]
REDIRECTS = {
    "/owner/wharf/releases/latest/download": f"/owner/wharf/releases/download/{tag}",
    f"/owner/wharf/releases/download/{tag}": "/store",
}


class Handler(SimpleHTTPRequestHandler):
    def do_GET(self):
        parent, _, name = self.path.rpartition("/")
        if parent in REDIRECTS:
            self.send_response(HTTPStatus.FOUND)
            self.send_header("Location", f"{REDIRECTS[parent]}/{name}")
            self.end_headers()
        elif parent == "/store":
            self.path = "/" + name.replace("+", "%20")
            super().do_GET()
        else:
            self.send_error(HTTPStatus.NOT_FOUND)


server = ThreadingHTTPServer(("127.0.0.1", 0), partial(Handler, directory=directory))
Path(port_file).write_text(str(server.server_port))
server.serve_forever()
