"""The cluster under test: started by `run`, found by the tests through this module."""

import contextlib
import json
import os
import pathlib
import random
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
import urllib.parse

SHARDS = 3
PROXIES = 2
# More than the processes inside the cluster use.
INTERNAL_PORTS = 60
START_SECONDS = 60
# Every command is answered, however busy the machine is; redis-py gives up after 5 s by default.
ANSWER_SECONDS = 60

# Set by `running`. `uri` is the first proxy's, which most tests need alone.
binary = None
folder = None
uri = None
uris = None
ca = None
host = None
port = None
plain_port = None
password = None


def free_ports(count):
    """Ports that nobody listens on now. `up` refuses to start if one is taken meanwhile."""
    sockets = [socket.socket() for _ in range(count)]
    for each in sockets:
        each.bind(("127.0.0.1", 0))
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


def free_range(count, among=None):
    """The first of so many free ports in a row: proxies count up from theirs."""
    while True:
        first = random.choice(among) if among else free_ports(1)[0]
        try:
            with contextlib.ExitStack() as stack:
                for port in range(first, first + count):
                    stack.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return first
        except (OSError, OverflowError):
            pass


@contextlib.contextmanager
def running(program, data):
    global binary, folder, uri, uris, ca, host, port, plain_port, password
    binary, folder = program, data
    log = data / "up.log"
    port = free_range(2 * PROXIES)
    plain_port = port + PROXIES
    with open(log, "wb") as out:
        process = subprocess.Popen(
            [binary, "up", "--data-dir", data, "--shards", str(SHARDS), "--no-status",
             "--persistence", "aof-everysec",
             "--proxies", str(PROXIES), "--port", str(port), "--plain-port", str(plain_port),
             "--internal-port", str(free_range(INTERNAL_PORTS, range(20000, 32000, INTERNAL_PORTS)))],
            env={**os.environ, "HOLDFAST_BACKUP_DIR": str(data)}, stdout=out, stderr=subprocess.STDOUT)
    try:
        deadline = time.monotonic() + START_SECONDS
        found = None
        while not found:
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the cluster did not start:\n{log.read_text()}")
            # The URI is printed when every shard serves.
            time.sleep(0.05)
            found = re.search(r"^REDIS_URL=(\S+)|^  REDIS_URL=(\S+)", log.read_text(), re.M)
        uri = found.group(1) or found.group(2)
        uris = re.findall(r"rediss://\S+", log.read_text().split("REDIS_URL=")[0])
        assert len(uris) == PROXIES and uris[0] == uri, uris
        parsed = urllib.parse.urlsplit(uri)
        host, port, password = parsed.hostname, parsed.port, parsed.password
        ca = str(data / "tls" / "ca.crt")
        # Tests of commands over shards would be over once their keys were placed together.
        operator("parameters", "set", "rebalance-rate=0")
        give_two_workers(data / "conf" / "proxy-2.toml", urllib.parse.urlsplit(uris[1]).port)
        yield
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(30)


@contextlib.contextmanager
def another():
    """This module stands for a new cluster meanwhile: for tests that move slots or lock clients out."""
    shared = dict(globals())
    try:
        with tempfile.TemporaryDirectory(prefix="holdfast-clients-") as data, running(binary, pathlib.Path(data)):
            yield
    finally:
        globals().update(shared)


def give_two_workers(config, port):
    """The second proxy has two worker threads, whatever the machine: `up` starts it again."""
    config.write_text("workers = 2\n" + config.read_text())
    os.kill(pid_of_config(config), signal.SIGKILL)
    deadline = time.monotonic() + START_SECONDS
    time.sleep(0.2)
    while True:
        try:
            socket.create_connection((host, port), 1).close()
            return
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


def tls():
    """Arguments that redis-py needs beside the URI."""
    return {"ssl_ca_certs": ca}


def client(proxy=0, **more):
    """A client of one of the proxies."""
    import redis

    return redis.Redis.from_url(uris[proxy], **{**tls(), "socket_timeout": ANSWER_SECONDS, **more})


def redis_cli(*words, stdin=None, program="redis-cli", check=True):
    """Runs redis-cli (or redis-benchmark) against the cluster; returns what it printed."""
    line = [program, "--tls", "--cacert", ca, "-h", host, "-p", str(port), "-a", password]
    if program == "redis-cli":
        line.append("--no-auth-warning")
    result = subprocess.run([*line, *words], input=stdin, capture_output=True, timeout=120)
    if check and result.returncode != 0:
        raise AssertionError(f"{words}: {result.stdout!r} {result.stderr!r}")
    return result.stdout.decode()


def operator(*words):
    """Runs one of the operator's commands; returns the last object that it prints, if any."""
    line = [binary, *words, "--cluster", folder, "--json"]
    result = subprocess.run(line, capture_output=True, timeout=60)
    # 3 and 4: `status` found something missing.
    if result.returncode not in (0, 3, 4):
        raise AssertionError(f"{words}: {result.stderr!r}")
    return json.loads(result.stdout.splitlines()[-1]) if result.stdout else None


def pid_of_config(path):
    """The process that runs with a configuration file."""
    wanted = os.fsencode(pathlib.Path(path).resolve())
    for entry in pathlib.Path("/proc").iterdir():
        if entry.name.isdigit():
            with contextlib.suppress(OSError):
                if wanted in (entry / "cmdline").read_bytes().split(b"\0"):
                    return int(entry.name)
    return None


def internal_ports(config):
    return [int(port) for port in re.findall(r'listen = "127.0.0.1:(\d+)"', config.read_text())]


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


# The process that was killed last, by its configuration file.
killed = {}


def wait_for_killed_nodes():
    """`up` takes up to two seconds to start one again, and the next test may count on it."""
    deadline = time.monotonic() + START_SECONDS
    while killed:
        config, pid = killed.popitem()
        while pid_of_config(config) in (None, pid) or not all(map(listens, internal_ports(config))):
            if time.monotonic() > deadline:
                raise RuntimeError(f"{config.stem} has not come back")
            # Nothing tells when it listens.
            time.sleep(0.05)


def wait_for_replicas():
    """Until every replica has what the best of its shard has now: a node listens before it has replayed its log."""
    deadline = time.monotonic() + START_SECONDS
    goals = {}
    while True:
        applied = {shard["id"]: [replica["applied_index"] or 0 for replica in shard["replicas"]]
                   for shard in operator("status")["shards"]}
        goals = goals or {shard: max(indexes) for shard, indexes in applied.items()}
        if all(min(indexes) >= goals.get(shard, 0) for shard, indexes in applied.items()):
            return
        if time.monotonic() > deadline:
            raise RuntimeError(f"replicas stay behind: {applied}")
        time.sleep(0.1)


def kill_a_primary(shard):
    """kill -9 of the node that leads a shard; `up` starts it again. False if nobody leads it now."""
    status = operator("status")
    leader = next(each for each in status["shards"] if each["id"] == shard)["primary_node"]
    for node in status["nodes"]:
        if node["id"] != leader:
            continue
        for config in (pathlib.Path(folder) / "conf").glob("node-*.toml"):
            if f'link-listen = "{node["address"]}"' in config.read_text():
                pid = pid_of_config(config)
                if pid is not None:
                    os.kill(pid, signal.SIGKILL)
                    killed[config] = pid
                    return True
    return False


class Killing:
    """Kills primaries, one shard after the other, while its block runs."""

    def __init__(self, pause=1.5):
        self.pause, self.kills, self._end = pause, 0, threading.Event()
        self._killed = threading.Event()

    def __enter__(self):
        self._thread = threading.Thread(target=self._run)
        self._thread.start()
        return self

    def _run(self):
        while not self._end.wait(self.pause):
            self.kills += kill_a_primary(1 + self.kills % SHARDS)
            self._killed.set()
            # On a slow machine the next kill would otherwise take the majority.
            wait_for_killed_nodes()
            wait_for_replicas()

    def wait(self):
        """Returns after the next kill."""
        self._killed.wait(60)
        self._killed.clear()

    def __exit__(self, *_):
        self._end.set()
        self._thread.join()
        wait_for_killed_nodes()
