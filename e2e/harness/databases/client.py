"""Writes numbered rows, or reads them.

    client.py write[=CONNECTIONS] ENGINE HOSTS    prints the number of each acknowledged row, until its input ends
    client.py read ENGINE HOSTS                   prints the number of each row

No number is used twice. A waiting commit is never cancelled, because a server then reports success.
"""
import itertools
import os
import socket
import sys
import threading
import time

CONNECTIONS = 2
# How many times slower the server is than a real one.
SLOWNESS = int(os.environ.get("SLOWNESS", 1))
PAUSE_SECONDS = 0.04 * SLOWNESS
# A dead server is noticed after this time. A live one that blocks still answers the keepalives.
DEAD_AFTER_MS = 1000 * SLOWNESS


class Sql:
    def __init__(self, engine, hosts):
        login = dict(host=hosts, user="shop", password="hush", database="shop")
        if engine == "postgresql":
            import psycopg2
            connection = psycopg2.connect(
                **login, connect_timeout=2 * SLOWNESS, tcp_user_timeout=DEAD_AFTER_MS, keepalives_idle=1,
                keepalives_interval=1, target_session_attrs="read-write")
            connection.autocommit = True
        else:
            import pymysql
            stream = socket.create_connection((hosts, 3306), timeout=1)
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option in [(socket.TCP_KEEPIDLE, 1), (socket.TCP_KEEPINTVL, 1), (socket.TCP_USER_TIMEOUT, DEAD_AFTER_MS)]:
                stream.setsockopt(socket.IPPROTO_TCP, *option)
            connection = pymysql.connect(**login, autocommit=True, defer_connect=True)
            connection.connect(stream)
        self.cursor = connection.cursor()

    def write(self, number):
        self.cursor.execute("INSERT INTO orders VALUES (%s)", [number])

    def read(self):
        self.cursor.execute("SELECT id FROM orders")
        return [row[0] for row in self.cursor]


class Redis:
    def __init__(self, _engine, host):
        import redis
        self.connection = redis.Redis(host, password="hush", socket_timeout=1)

    def write(self, number):
        self.connection.sadd("orders", number)

    def read(self):
        return map(int, self.connection.smembers("orders"))


def connect():
    return (Redis if engine == "redis" else Sql)(engine, hosts)


def write_forever(numbers):
    while True:
        try:
            database = connect()
            for number in numbers:
                database.write(number)
                os.write(1, f"{number}\n".encode())
                time.sleep(PAUSE_SECONDS)
        except ImportError:
            raise
        except Exception:
            time.sleep(0.1)


action, engine, hosts = sys.argv[1:]
if action == "read":
    print(*connect().read(), sep="\n")
else:
    numbers = itertools.count(time.time_ns() // 1000)
    for _ in range(int(action.partition("=")[2] or CONNECTIONS)):
        threading.Thread(target=write_forever, args=[numbers], daemon=True).start()
    sys.stdin.read()
    os._exit(0)
