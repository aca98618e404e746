"""Stand-in for GitLab's API of commit statuses. After each change, it prints all statuses as a line of JSON.

Each status is followed by a new pipeline of its commit, as if somebody had started one. The first request is asked to wait.
"""

import http.server
import json
import socketserver
import time

PROJECT = "/api/v4/projects/"
PAUSE = 2

statuses = []
pipelines = []
first_request = None


def set_status(sha, request):
    def matches(pipeline):
        is_wanted = request.get("ref", pipeline["ref"]) == pipeline["ref"]
        return is_wanted and pipeline["sha"] == sha and request.get("pipeline_id", pipeline["id"]) == pipeline["id"]

    def add_pipeline(ref):
        pipelines.append({"id": len(pipelines) + 1, "sha": sha, "ref": ref})

    if not pipelines:
        add_pipeline("main")
        return 400, {"message": {"target_url": ["is blocked"]}}
    if not any(map(matches, pipelines)):
        add_pipeline(request.get("ref", "another-branch"))
    pipeline = [pipeline for pipeline in pipelines if matches(pipeline)][-1]
    running = {"sha": sha, "ref": pipeline["ref"], "pipeline_id": pipeline["id"], "status": "running"}
    if running not in statuses:
        statuses.append(running)
    elif request["state"] == "running":
        return 400, {"message": "Cannot transition status via :run from :running"}
    statuses[statuses.index(running)]["status"] = request["state"]
    add_pipeline(pipeline["ref"])
    print(json.dumps(statuses))
    return 201, {}


class Api(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        sha = self.path.split("/repository/commits/")[1].split("/")[0]
        self.answer(lambda: (200, [status for status in statuses if status["sha"] == sha]))

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.answer(lambda: set_status(self.path.split("/statuses/")[1], request))

    def answer(self, handle):
        global first_request
        if first_request is None:
            first_request = time.monotonic()
            status, body = 429, {"message": "Retry later"}
        elif time.monotonic() < first_request + PAUSE:
            print("too early")
            status, body = 429, {}
        else:
            status, body = handle() if self.path.startswith(PROJECT) else (404, {})
        self.send_response_only(status)
        if status == 429:
            self.send_header("Retry-After", str(PAUSE))
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


server = socketserver.TCPServer(("0.0.0.0", 8001), Api)
print("ready")
server.serve_forever()
