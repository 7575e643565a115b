"""The systems that are compared, and the load generator that drives them."""

import abc
import contextlib
import copy
import json
import os
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Self
from urllib.parse import urlsplit

from .client import PASSWORD, Client, ReplyError, Word

Report = dict[str, Any]


def until(condition: Callable[[], object]) -> None:
    """Waits for it. Until then, a server may refuse connections and commands."""
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError, ReplyError):
            if condition():
                return
        time.sleep(0.01)
    raise TimeoutError("a server did not get ready")


def timed(work: Callable[[], object]) -> float:
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


class System(abc.ABC):
    """Three copies of the data behind one TLS port. `binary` is the `holdfast` program."""

    def __init__(self, name: str, folder: Path, binary: str) -> None:
        self.name, self.folder, self.binary = name, folder, binary
        self.port, self.login = free_port(), ("default", PASSWORD)
        self.processes: list[subprocess.Popen[bytes]] = []
        folder.mkdir()

    @abc.abstractmethod
    def launch(self) -> None:
        """Starts the processes, on the data that are there."""

    @abc.abstractmethod
    def settle(self) -> None:
        """Waits until every copy is complete."""

    @abc.abstractmethod
    def stores(self) -> list[int]:
        """The processes that hold a copy."""

    @abc.abstractmethod
    def back_up(self) -> None:
        """Saves all data in a file."""

    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def spawn(self, *words: Word | Path) -> None:
        with open(self.folder / "log", "ab") as log:
            self.processes.append(subprocess.Popen(list(map(str, words)), stdout=log, stderr=log))

    def start(self) -> None:
        """Returns when a write is accepted."""
        self.launch()
        until(lambda: self.call("DEL", "ready") == 0)

    def stop(self) -> None:
        for process in self.processes:
            process.terminate()
        while self.processes:
            self.processes.pop().wait()

    @property
    def uri(self) -> str:
        return f"rediss://{self.login[0]}:{self.login[1]}@127.0.0.1:{self.port}"

    def connect(self) -> Client:
        return Client(self.port, login=self.login)

    def call(self, *words: Word) -> Any:
        with self.connect() as client:
            return client.call(*words)

    def begin_load(self, *words: Word | float) -> subprocess.Popen[bytes]:
        line = [self.binary, "bench", "--uri", self.uri, "--insecure", "--quiet", "--json", *map(str, words)]
        return subprocess.Popen([*line, "--cpu-of", ",".join(map(str, self.pids()))], stdout=subprocess.PIPE)

    def load(self, *words: Word | float) -> Report:
        return report_of(self.begin_load(*words))

    def fill(self, count: int, *words: Word) -> None:
        """Sends the request once for each of `count` keys."""
        self.load("-n", count, "-r", count, "--distribution", "sequential", "-c", 4, "-P", 500, *words)

    @contextlib.contextmanager
    def loaded(self, *words: Word) -> Iterator[Report]:
        """A load that lasts as long as the block. Its report is filled in afterwards."""
        generator, report = self.begin_load("--seconds", 3600, *words), Report()
        try:
            time.sleep(0.3)
            yield report
        finally:
            generator.send_signal(signal.SIGINT)
            report.update(report_of(generator))

    def cpu_seconds(self, *pids: int) -> float:
        """Of these processes, or else of all."""
        threads = (stat for pid in pids or self.pids() for stat in Path(f"/proc/{pid}/task").glob("*/schedstat"))
        return sum(int(stat.read_text().split()[0]) for stat in threads) / 1e9

    def disk_bytes(self) -> int:
        return int(subprocess.run(["du", "-sB1", self.folder], capture_output=True, check=False).stdout.split()[0])


def report_of(generator: subprocess.Popen[bytes]) -> Report:
    output = generator.communicate()[0]
    if generator.returncode != 0:
        raise RuntimeError(f"the load generator failed: {generator.args!r}")
    return Report(json.loads(output))


def memory_bytes(pid: int, field: str) -> int:
    """`field` is one of proc(5)'s `status`."""
    return int(Path(f"/proc/{pid}/status").read_text().split(f"{field}:")[1].split()[0]) * 1024


class Peer(System):
    """Redis or Valkey: a primary with two asynchronous replicas and `appendfsync everysec`, behind HAProxy."""

    def __init__(self, name: str, folder: Path, binary: str, server: str) -> None:
        super().__init__(name, folder, binary)
        self.server, self.ports = server, [free_port() for _ in range(3)]
        subprocess.run(
            ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
             "-subj", "/CN=localhost", "-addext", "subjectAltName=IP:127.0.0.1",
             "-keyout", folder / "tls.pem.key", "-out", folder / "tls.pem"],
            check=True, capture_output=True)
        (folder / "haproxy.cfg").write_text(f"""
global
    maxconn 9000
defaults
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen peer
    bind 127.0.0.1:{self.port} ssl crt {folder}/tls.pem
    server primary 127.0.0.1:{self.ports[0]}
""")

    def spawn_server(self, port: int, folder: Path, *more: Word) -> None:
        folder.mkdir(exist_ok=True)
        self.spawn(self.server, "--port", port, "--bind", "127.0.0.1", "--dir", folder, "--save", "",
                   "--requirepass", PASSWORD, "--masterauth", PASSWORD, "--repl-diskless-sync-delay", 0, *more)

    def launch(self) -> None:
        for port in self.ports:
            follow: list[Word] = [] if port == self.ports[0] else ["--replicaof", "127.0.0.1", self.ports[0]]
            self.spawn_server(port, self.folder / str(port), "--appendonly", "yes", *follow)
        self.spawn("haproxy", "-db", "-f", self.folder / "haproxy.cfg")

    def settle(self) -> None:
        until(lambda: self.call("INFO", "replication").count(b"state=online") == 2)
        for port in self.ports:
            with Client(port, tls=False) as client:
                until(lambda: not re.search(rb"\n(aof_rewrite_(in_progress|scheduled)|loading):1", client.call("INFO")))

    def stores(self) -> list[int]:
        return self.pids()[:3]

    def back_up(self) -> None:
        until(lambda: self.call("BGSAVE"))
        until(lambda: b"rdb_bgsave_in_progress:0" in self.call("INFO", "persistence"))


class Holdfast(System):
    """`holdfast up` with the given options. `program` may be another build than the load generator's."""

    def __init__(self, name: str, folder: Path, binary: str, program: str, options: list[str]) -> None:
        super().__init__(name, folder, binary)
        self.program, self.options, self.data = program, options, folder / "data"

    def launch(self) -> None:
        self.spawn(self.program, "up", "--data-dir", self.data, "--backup-dir", self.folder, "--port", self.port,
                   "--password", PASSWORD, "--no-status", *self.options)

    def order(self, *words: Word | Path) -> bytes:
        return subprocess.check_output([self.program, "--cluster", self.data, "--json", *map(str, words)])

    def create(self, name: str, *options: Word) -> Self:
        """The same system, as the clients of a new instance see it."""
        uri = urlsplit(json.loads(self.order("create", name, *options))["uris"][0])
        instance = copy.copy(self)
        instance.login = (str(uri.username), str(uri.password))
        return instance

    def settle(self) -> None:
        self.order("status", "--wait", 300)

    def pids(self) -> list[int]:
        up = self.processes[0].pid
        return [up, *map(int, Path(f"/proc/{up}/task/{up}/children").read_text().split())]

    def stores(self) -> list[int]:
        return [pid for pid in self.pids() if Path(f"/proc/{pid}/cmdline").read_text().split("\0")[1] == "node"]

    def back_up(self) -> None:
        self.order("backup", "create")

    def start(self) -> None:
        super().start()
        until(lambda: os.path.exists(self.data / "cluster.toml"))
