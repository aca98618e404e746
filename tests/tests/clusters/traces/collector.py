"""Collector for OTLP over HTTP. Decodes requests with OpenTelemetry's own messages, and prints each span as a line of JSON."""

import http.server
import json

from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
        request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
        for program in request.resource_spans:
            for span in program.scope_spans[0].spans:
                fields = {pair.key: pair.value.string_value for pair in [*program.resource.attributes, *span.attributes]}
                fields.update(name=span.name, trace=span.trace_id.hex(), id=span.span_id.hex(), parent=span.parent_span_id.hex())
                fields.update(start=span.start_time_unix_nano, end=span.end_time_unix_nano, error=span.status.message)
                print(json.dumps(fields))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        """Logs no requests."""


class Server(http.server.HTTPServer):
    def server_bind(self):
        """Omits the lookup of the host name, which waits for a name server that the host does not have."""
        self.socket.bind(self.server_address)


server = Server(("", 4318), Handler)
print("listening")
server.serve_forever()
