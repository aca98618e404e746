"""Serves the Git server's port 8000 by HTTPS on port 8443. Arguments: its address, a certificate and its key."""

import select
import socket
import socketserver
import ssl
import sys

address, certificate, key = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(certificate, key)


class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        client = context.wrap_socket(self.request, server_side=True)
        with client, socket.create_connection((address, 8000)) as server:
            while True:
                ready = [client] if client.pending() else select.select([client, server], [], [])[0]
                data = ready[0].recv(65536)
                if not data:
                    break
                (server if ready[0] is client else client).sendall(data)
            # A response without a length ends only with the alert of TLS.
            client.unwrap()


listener = socketserver.ThreadingTCPServer((address, 8443), Handler)
print("ready")
listener.serve_forever()
