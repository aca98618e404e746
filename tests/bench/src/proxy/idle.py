"""Opens 3,000 connections with one request each. When its input ends, it checks that all are still open."""

import resource
import socket
import ssl
import sys

resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
host, port = sys.argv[1].split(":")
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
connections = []
# With a limit of 20,000 open files, Wharf gives one client no more than this.
for number in range(3_000):
    name = f"h{number % 1000}.site.test"
    connection = socket.create_connection((host, int(port)), timeout=30)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    if sys.argv[2] == "tls":
        connection = tls.wrap_socket(connection, server_hostname=name)
    connection.sendall(f"GET / HTTP/1.1\r\nHost: {name}\r\n\r\n".encode())
    assert connection.recv(4096).startswith(b"HTTP/1.1 200")
    connections.append(connection)
print("open")
sys.stdin.read()
ESTABLISHED = b"\x01"
assert all(connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == ESTABLISHED for connection in connections)
