"""Application of the test stack. `POST /ID` stores an order in the database, and `GET /` needs no database."""

import http.server
import queue
import signal
import socket
import threading

import psycopg2

# A lost database is noticed after five to six seconds.
DATABASE = "host=db user=shop dbname=postgres connect_timeout=6 tcp_user_timeout=6000"
idle_connections = queue.LifoQueue()


def store_order(order):
    """Returns when the database has confirmed the order."""
    while True:
        try:
            connection, is_new = idle_connections.get_nowait(), False
        except queue.Empty:
            connection, is_new = psycopg2.connect(DATABASE), True
        try:
            with connection, connection.cursor() as cursor:
                cursor.execute("INSERT INTO orders VALUES (%s) ON CONFLICT DO NOTHING", (order,))
        except psycopg2.Error:
            connection.close()
            # An idle connection ends with the database's process. The next one may work.
            if is_new:
                raise
        else:
            idle_connections.put(connection)
            return


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.respond(200, socket.gethostname())

    def do_POST(self):
        try:
            store_order(int(self.path.removeprefix("/")))
            self.respond(200, "stored")
        except psycopg2.Error as error:
            self.respond(503, f"database: {error}")

    def respond(self, status, text):
        body = text.encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        """Logs no requests."""


class Server(http.server.ThreadingHTTPServer):
    daemon_threads = False  # The server waits for the requests that it has received.
    request_queue_size = 128


server = Server(("", 8000), Handler)
signal.signal(signal.SIGTERM, lambda *_: threading.Thread(target=server.shutdown).start())
server.serve_forever(poll_interval=0.05)
server.server_close()
