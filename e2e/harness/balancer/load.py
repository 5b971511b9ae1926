"""load.py URL DIRECTORY: sends about 100 requests a second, and never repeats one.

Connections are kept alive, half of the requests are POST, and one in twenty is slow. Ten further clients are idle for
seven seconds between their requests. The load ends when DIRECTORY/stop exists, and then writes DIRECTORY/report.json.
"""

import concurrent.futures
import http.client
import json
import pathlib
import select
import ssl
import sys
import time
import urllib.parse

URL = urllib.parse.urlsplit(sys.argv[1])
DIRECTORY = pathlib.Path(sys.argv[2])
TIMEOUT = 15
MAX_HANDSHAKES = 8
TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
TLS.check_hostname = False
TLS.verify_mode = ssl.CERT_NONE

Pool = list[tuple[http.client.HTTPConnection, float]]


class TlsConnection(http.client.HTTPConnection):
    default_port = http.client.HTTPS_PORT
    in_handshake: set[http.client.HTTPConnection] = set()
    last_handshake_at = time.monotonic()

    def connect(self) -> None:
        super().connect()
        self.in_handshake.add(self)
        try:
            self.sock = TLS.wrap_socket(self.sock)
            TlsConnection.last_handshake_at = time.monotonic()
        finally:
            self.in_handshake.remove(self)


def is_server_overloaded() -> bool:
    """Each late response causes another handshake, so on a busy machine HAProxy would never catch up without a pause.

    A server that finishes no handshake is down, and gets the full load.
    """
    return len(TlsConnection.in_handshake) >= MAX_HANDSHAKES and time.monotonic() < TlsConnection.last_handshake_at + 2


def take_connection(pool: Pool) -> tuple[http.client.HTTPConnection, float]:
    """Returns a connection, and for how long it was idle. Like real clients, it skips those that the server has closed."""
    while True:
        try:
            connection, idle_since = pool.pop()
        except IndexError:
            break
        poll = select.poll()
        poll.register(connection.sock, select.POLLIN)
        if not poll.poll(0):
            return connection, time.time() - idle_since
        connection.close()
    if URL.scheme == "https":
        return TlsConnection(URL.netloc, timeout=TIMEOUT), 0
    return http.client.HTTPConnection(URL.netloc, timeout=TIMEOUT), 0


def send(pool: Pool, is_post: bool, is_slow: bool) -> dict:
    connection, idle_seconds = take_connection(pool)
    result = {"sent": time.time(), "idle": idle_seconds, "slow": is_slow, "error": None, "closed": False}
    try:
        path = URL.path + ("/slow" if is_slow else "/")
        connection.request("POST" if is_post else "GET", path, b"order" if is_post else None)
        response = connection.getresponse()
        response.read()
        if response.status != 200:
            result["error"] = f"status {response.status}"
        if not response.will_close:
            pool.append((connection, time.time()))
    except (OSError, http.client.HTTPException) as error:
        result.update(error=repr(error), closed=isinstance(error, (ConnectionError, ssl.SSLEOFError)))
        connection.close()
    result["duration"] = time.time() - result["sent"]
    return result


def send_in_new_thread(pool: Pool, is_post: bool, is_slow: bool) -> concurrent.futures.Future:
    """With Python 3.13 and OpenSSL 3.5, a thread that has seen a reset also reports it for later, healthy connections."""
    thread = concurrent.futures.ThreadPoolExecutor(max_workers=1)
    future = thread.submit(send, pool, is_post, is_slow)
    thread.shutdown(wait=False)
    return future


def main() -> None:
    shared_pool: Pool = []
    idle_pools: list[Pool] = [[] for _ in range(10)]
    requests = []
    started_at = time.monotonic()
    tick = 0
    while not (DIRECTORY / "stop").exists():
        if shared_pool or not is_server_overloaded():
            requests.append(send_in_new_thread(shared_pool, tick % 2 == 0, tick % 40 in (0, 21)))
        if tick % 70 == 0:
            requests.append(send_in_new_thread(idle_pools[tick // 70 % 10], True, False))
        if tick == 100:
            (DIRECTORY / "running").touch()
        tick += 1
        time.sleep(max(0, started_at + tick / 100 - time.monotonic()))
    (DIRECTORY / "report.new").write_text(json.dumps([request.result() for request in requests]))
    (DIRECTORY / "report.new").rename(DIRECTORY / "report.json")


main()
