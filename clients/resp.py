"""A small client that hides nothing: commands as they are sent, replies as they come."""

import contextlib
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.parse

import cluster


class Push(list):
    """Something that was not asked for."""


class Error(str):
    """An error reply. Errors are results here."""


def encode(*words):
    """A command as it is sent."""
    words = [each if isinstance(each, bytes) else str(each).encode() for each in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(w), w) for w in words)


class Connection:
    def __init__(self, address, context=None, password=None, resp3=False):
        self.socket = socket.create_connection(address, 10)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context:
            self.socket = context.wrap_socket(self.socket, server_hostname=address[0])
        self.buffer, self.pushed = b"", []
        if password:
            assert self("AUTH", password) == "OK"
        if resp3:
            self("HELLO 3")

    def send(self, *words):
        """Sends a command; one word with blanks is several."""
        if len(words) == 1 and isinstance(words[0], str):
            words = words[0].split(" ")
        self.socket.sendall(encode(*words))

    def __call__(self, *words):
        """The reply to a command; what is pushed meanwhile is kept in `pushed`."""
        self.send(*words)
        return self.reply()

    def reply(self):
        while isinstance(value := self.read(), Push):
            self.pushed.append(value)
        return value

    def pushes(self, count, seconds=5):
        """Everything pushed so far, as soon as it is `count` or no more comes in time."""
        deadline = time.monotonic() + seconds
        while True:
            left = deadline - time.monotonic() if len(self.pushed) < count else 0
            value = self.read_within(left)
            if value is None:
                break
            self.pushed.append(value)
        pushed, self.pushed = self.pushed, []
        return pushed

    def read_within(self, seconds):
        """The next thing that comes, or `None`."""
        self.socket.settimeout(max(seconds, 0.001))
        try:
            return self.read()
        except TimeoutError:
            return None
        finally:
            self.socket.settimeout(10)

    def is_closed(self, seconds=5):
        """Does the server close the connection?"""
        try:
            while self.read_within(seconds) is not None:
                pass
        except ConnectionError:
            return True
        return False

    def _fill(self):
        more = self.socket.recv(1 << 16)
        if not more:
            raise ConnectionError("closed")
        self.buffer += more

    def _line(self, at):
        while (end := self.buffer.find(b"\r\n", at)) < 0:
            self._fill()
        return self.buffer[at:end], end + 2

    def read(self):
        """The next thing that comes. Nothing is taken if it is not whole in time."""
        value, end = self._value(0)
        self.buffer = self.buffer[end:]
        return value

    def _value(self, at):
        line, at = self._line(at)
        kind, rest = line[:1], line[1:]
        if kind == b"+":
            return rest.decode("latin-1"), at
        if kind == b"-":
            return Error(rest.decode("latin-1")), at
        if kind == b":":
            return int(rest), at
        if kind == b",":
            return float(rest), at
        if kind == b"#":
            return rest == b"t", at
        if kind == b"_" or rest == b"-1":
            return None, at
        if kind in b"$=":
            size = int(rest)
            while len(self.buffer) < at + size + 2:
                self._fill()
            return self.buffer[at:at + size].decode("latin-1"), at + size + 2
        values = []
        for _ in range(int(rest) * (2 if kind == b"%" else 1)):
            value, at = self._value(at)
            values.append(value)
        if kind == b"~":
            values.sort(key=repr)
        if kind == b"%":
            values = dict(zip(map(str, values[::2]), values[1::2]))
        return (Push(values) if kind == b">" else values), at

    def close(self):
        self.socket.close()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()


class Holdfast:
    """The cluster under test, through its proxies in turn."""

    name = "holdfast"

    def __init__(self):
        self.context, self.turn = ssl.create_default_context(cafile=cluster.ca), 0

    def connect(self, proxy=None, resp3=False):
        if proxy is None:
            self.turn += 1
            proxy = self.turn % len(cluster.uris)
        uri = urllib.parse.urlsplit(cluster.uris[proxy])
        return Connection((uri.hostname, uri.port), self.context, uri.password, resp3)


class Redis:
    """Debian's redis-server."""

    name = "redis"

    def __init__(self, port, password):
        self.port, self.password = port, password

    def connect(self, proxy=None, resp3=False):
        del proxy
        return Connection(("127.0.0.1", self.port), password=self.password, resp3=resp3)


@contextlib.contextmanager
def reference():
    port = cluster.free_ports(1)[0]
    line = ["redis-server", "--port", str(port), "--bind", "127.0.0.1", "--save", "",
            "--requirepass", cluster.password]
    folder = tempfile.mkdtemp(prefix="redis-")
    process = subprocess.Popen(line, stdout=subprocess.DEVNULL, cwd=folder)
    try:
        while True:
            try:
                socket.create_connection(("127.0.0.1", port), 1).close()
                break
            except OSError:
                time.sleep(0.01)
        yield Redis(port, cluster.password)
    finally:
        process.kill()
        process.wait()
        shutil.rmtree(folder, ignore_errors=True)
