"""backend.py VERSION [PORT]: a REST service that makes a balancer's faults visible.

It listens at once, but answers 503 for its first two seconds, and SIGTERM ends it in the middle of its
requests. If its version or /etc/api.conf is "bad", it answers 500. With "shallow" only /health works, and with "late"
nothing works after twelve seconds. The path /slow takes two seconds, and /health is served
only under an address and the own port, as with a list of allowed hosts.
"""

import http.server
import pathlib
import re
import socket
import sys
import time

PORT_FILE = pathlib.Path("/etc/api.port")
DEFAULT_PORT = int(PORT_FILE.read_text()) if PORT_FILE.exists() else 8080
PORT = int(sys.argv[2]) if len(sys.argv) > 2 else DEFAULT_PORT
READY_AT = time.monotonic() + 2
VERSIONS = [sys.argv[1], pathlib.Path("/etc/api.conf").read_text().strip()]


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def answer(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status = 200
        if "bad" in VERSIONS or ("late" in VERSIONS and time.monotonic() > READY_AT + 10):
            status = 500
        elif "shallow" in VERSIONS and self.path != "/health":
            status = 500
        elif self.path == "/health" and not re.fullmatch(rf"([\d.]+|\[[\w:]+\]):{PORT}", self.headers["Host"]):
            status = 400
        elif self.path == "/missing":
            status = 404
        elif time.monotonic() < READY_AT:
            status = 503
        elif self.path.endswith("/slow"):
            time.sleep(2)
        body = " ".join([socket.gethostname(), *VERSIONS]).encode()
        self.send_response_only(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = answer


class Server(http.server.ThreadingHTTPServer):
    address_family = socket.AF_INET6
    request_queue_size = 1024

    def handle_error(self, request, client_address) -> None:
        # HAProxy ends each of its checks with a reset.
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, client_address)


Server(("::", PORT), Handler).serve_forever()
