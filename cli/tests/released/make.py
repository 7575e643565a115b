#!/usr/bin/env python3
"""Makes the archive of a release that `cli/tests/releases.rs` opens.

    cli/tests/released/make.py PATH_OF_THE_RELEASES_BINARY cli/tests/released/ea595525.tar.xz

It has a data directory of `holdfast up` after `kill -9`, with log entries behind the last checkpoints;
in that a backup and the archived log; and `expected.json`: reads, and what the release answered.
"""

import hashlib
import json
import os
import pathlib
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Callable

# The sentinels' metadata names the ports, so the test uses the same.
PORT, PLAIN_PORT, INTERNAL_PORT = 19501, 19502, 19510
PASSWORD = "released"
FAR_MS = 32_000_000_000_000
# What `up` writes anew at each start, or has paths or an end date in it.
LEFT_OUT = {"conf", "logs", "sockets", "cluster.toml", "reserve"}


class Client:
    """A connection whose replies are flat lists of texts."""

    def __init__(self) -> None:
        self.stream = socket.create_connection(("127.0.0.1", PLAIN_PORT), 30).makefile("rwb")
        self("AUTH", PASSWORD)

    def __call__(self, *words: object) -> list[str]:
        self.stream.write(b"*%d\r\n" % len(words))
        for word in (str(word).encode() for word in words):
            self.stream.write(b"$%d\r\n%s\r\n" % (len(word), word))
        self.stream.flush()
        return self.reply()

    def reply(self) -> list[str]:
        line = self.stream.readline().decode()
        kind, rest = line[0], line[1:-2]
        assert kind != "-", rest
        if kind == "*":
            return [text for _ in range(int(rest)) for text in self.reply()]
        if kind == "$":
            return ["Null"] if rest == "-1" else [self.stream.read(int(rest) + 2)[:-2].decode(errors="replace")]
        return [rest]


def write(call: Client, era: str) -> None:
    """Every data type, small and large enough for each encoding, under names with `era`."""
    for database in 3, 0:
        call("SELECT", database)
        for size in 3, 600 if database == 0 else 20:
            name, numbers = f"{era}:{size}", range(size)
            call("SET", f"string:{name}", "é" * size)
            call("INCRBY", f"number:{name}", size)
            call("SETBIT", f"bitmap:{name}", size, 1)
            call("RPUSH", f"list:{name}", *(f"element number {n}" for n in numbers))
            call("SADD", f"numbers:{name}", *numbers)
            call("SADD", f"set:{name}", *(f"m{n}" for n in numbers))
            call("HSET", f"hash:{name}", *(word for n in numbers for word in (f"f{n}", n)))
            call("ZADD", f"zset:{name}", *(word for n in numbers for word in (n / 4, f"m{n}")))
            call("PFADD", f"hll:{name}", *range(size * 4))
            call("GEOADD", f"geo:{name}", 13.36, 38.11, "Palermo", 15.08, 37.5, "Catania")
            for n in numbers[:120]:
                call("XADD", f"stream:{name}", f"{n + 1}-1", "f", n)
            call("XGROUP", "CREATE", f"stream:{name}", "group", 0)
            call("XREADGROUP", "GROUP", "group", "one", "COUNT", 2, "STREAMS", f"stream:{name}", ">")
            call("XDEL", f"stream:{name}", "3-1")
            call("HPEXPIREAT", f"hash:{name}", FAR_MS, "FIELDS", 1, "f1")
            call("PEXPIREAT", f"list:{name}", FAR_MS + size)
            # Random choices and scripts are made again when the log is replayed.
            call("SPOP", f"set:{name}")
            call("EVAL", "return redis.call('SET', KEYS[1], math.random(1e9))", 1, f"random:{name}")
    call("FUNCTION", "LOAD", f"#!lua name={era}\nredis.register_function('{era}', function() return '{era}' end)")
    call("SCRIPT", "LOAD", f"return '{era}'")
    call("ACL", "SETUSER", era, "on", f">password-{era}", f"~*:{era}:*", "+@read")
    for words in ["MULTI"], ["INCR", "eras"], ["APPEND", "{eras}names", era], ["EXEC"]:
        call(*words)


def reads_of_data(call: Client, eras: list[str]) -> list[list[str]]:
    reads = [["FCALL", era, "0"] for era in eras]
    for database in "3", "0":
        call("SELECT", database)
        reads += [["SELECT", database], ["DBSIZE"]]
        for key in sorted(call("KEYS", "*")):
            reads.append(["PEXPIRETIME", key])
            match call("TYPE", key)[0]:
                case "string":
                    reads += [["PFCOUNT", key]] if key.startswith("hll") else [["GET", key]]
                case "list":
                    reads.append(["LRANGE", key, "0", "-1"])
                case "set":
                    reads.append(["SORT_RO", key, "ALPHA"])
                case "zset":
                    reads.append(["ZRANGE", key, "0", "-1", "WITHSCORES"])
                case "hash":
                    reads += [["HLEN", key], ["HMGET", key, *call("HKEYS", key)]]
                    reads.append(["HPEXPIRETIME", key, "FIELDS", "2", "f0", "f1"])
                case _:
                    reads += [["XRANGE", key, "-", "+"], ["XPENDING", key, "group"]]
    return reads


def reads_of_cluster(eras: list[str]) -> list[list[str]]:
    reads = [["EVALSHA", hashlib.sha1(f"return '{era}'".encode()).hexdigest(), "0"] for era in eras]
    reads += [["ACL", "GETUSER", era] for era in eras]
    return [*reads, ["CONFIG", "GET", "maxmemory-policy"], ["CONFIG", "GET", "slowlog-max-len"]]


def wait_until(holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def main(binary: str, archive: str, root: pathlib.Path) -> None:
    data = root / "data"

    def operator(*words: str) -> str:
        return subprocess.check_output([binary, "--cluster", data, *words], text=True)

    def is_healthy() -> bool:
        status = [binary, "--cluster", str(data), "status"]
        return subprocess.run(status, capture_output=True, check=False).returncode == 0

    flags = f"--shards 2 --port {PORT} --plain-port {PLAIN_PORT} --internal-port {INTERNAL_PORT}"
    words = [binary, "up", "--data-dir", str(data), "--password", PASSWORD, "--no-status", *flags.split()]
    # No machine has this boot id, so each takes the stop for a power cut.
    environment = {**os.environ, "HOLDFAST_FAULTS": "1", "HOLDFAST_BOOT_ID": "released"}
    cluster = subprocess.Popen(words, env=environment, start_new_session=True)
    try:
        wait_until(is_healthy)
        empty = json.loads(operator("backup", "create", "--json"))["id"]
        operator("parameters", "set", "compatibility=8", "backup-log-interval=1", "maxmemory=256mb")
        call, eras = Client(), ["first", "second", "third"]
        call("CONFIG", "SET", "maxmemory-policy", "volatile-lru")
        write(call, eras[0])
        operator("shard", "add")
        # So many changes that the sentinels write a snapshot.
        for number in range(1100):
            call("CONFIG", "SET", "slowlog-max-len", number)
        write(call, eras[1])
        operator("backup", "create")
        write(call, eras[2])
        # The archive must reach beyond the last write, and nodes record once a second what they have synced.
        time.sleep(1)
        moment = time.strftime("%Y-%m-%d %H:%M:%S", time.gmtime(time.time() + 1))
        time.sleep(6)
        operator("backup", "verify", "--at", moment)
        reads = {"data": reads_of_data(call, eras), "cluster": reads_of_cluster(eras)}
        expected = {name: [[read, call(*read)] for read in group] for name, group in reads.items()}
        wait_until(is_healthy)
    finally:
        os.killpg(cluster.pid, signal.SIGKILL)
        cluster.wait()
    (root / "expected.json").write_text(json.dumps({"moment": moment, "empty": empty, **expected}))

    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
        if pathlib.Path(member.name).name in LEFT_OUT:
            return None
        return member.replace(uid=0, gid=0, uname="", gname="", deep=False)

    with tarfile.open(archive, "w:xz") as tar:
        for name in "data", "expected.json":
            tar.add(root / name, name, filter=anonymous)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        main(sys.argv[1], sys.argv[2], pathlib.Path(folder))
