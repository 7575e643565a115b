"""What operators wait for: restarts, imports, backups, new shards, and the dashboard's API."""

import json
import os
import re
import shutil
import statistics
import subprocess
import time
import urllib.request
from pathlib import Path

from .client import Client
from .run import Run, running
from .systems import Holdfast, Peer, System, free_port, timed, until


def restart(run: Run) -> None:
    name, keys = "Restart of everything with 8 million keys", 8_000_000

    def once(system: System) -> float:
        system.settle()
        system.stop()
        seconds = timed(system.start)
        assert system.call("DBSIZE") == keys
        return seconds

    if run.wants(name):
        seconds: dict[str, float] = {}
        for system in run.systems():
            with running(system):
                system.fill(keys)
                seconds |= run.rounds([system], once)
        run.compare(name, "s", seconds, 1 / 1.2)


def write_rdb(file: Path, keys: int, value_len: int) -> None:
    """Strings that compress to half."""
    with open(file, "wb") as out:
        out.write(b"REDIS0009\xfe\x00\xfb\x80" + keys.to_bytes(4) + b"\x00")
        for number in range(keys):
            out.write(b"\x00\x10data:%011d" % number + (0x4000 | value_len).to_bytes(2))
            out.write(os.urandom(value_len // 2).hex().encode())
        out.write(b"\xff" + bytes(8))


def peer_loads(peer: Peer, file: Path, keys: int) -> float:
    """One server alone."""
    def is_loaded() -> bool:
        with Client(port, tls=False) as client:
            return bool(client.call("DBSIZE") == keys)

    port, begun = free_port(), time.monotonic()
    peer.spawn_server(port, file.parent, "--dbfilename", file.name)
    try:
        until(is_loaded)
        return time.monotonic() - begun
    finally:
        peer.stop()


def imports(run: Run) -> None:
    file = run.folder / "import.rdb"
    for keys, value_len in (2_000_000, 64), (300_000, 1000):
        if not run.wants(name := f"Import of an RDB file: {keys:,} keys of {value_len:,} bytes"):
            continue
        write_rdb(file, keys, value_len)

        def once(system: System, keys: int = keys) -> float:
            if isinstance(system, Peer):
                return peer_loads(system, file, keys)
            assert isinstance(system, Holdfast)
            system.call("FLUSHALL", "SYNC")
            seconds = timed(lambda: system.order("import", file))
            assert system.call("DBSIZE") == keys
            return seconds

        holdfasts = run.holdfasts()
        with running(*holdfasts):
            run.compare(name, "s", run.rounds([*holdfasts, *run.peers()], once), 1 / 1.5)


def big_keys(system: System) -> None:
    if isinstance(system, Holdfast):
        system.order("bigkeys")
    else:
        line = ["redis-cli", "-u", system.uri, "--insecure", "--no-auth-warning", "--bigkeys"]
        subprocess.run(line, check=True, stdout=subprocess.DEVNULL)


def on_a_million_keys(run: Run) -> None:
    backup, search, restore = "Backup of a million keys", "Largest of a million keys", "Restore of a million keys"
    if not run.wants(backup, search, restore):
        return

    def restored(system: System) -> float:
        assert isinstance(system, Holdfast)
        backup = json.loads(system.order("backup", "create"))["id"]
        system.call("FLUSHALL", "SYNC")
        return timed(lambda: system.order("restore", backup))

    holdfasts = run.holdfasts()
    systems = [*holdfasts, *run.peers()]
    with running(*systems):
        for system in systems:
            system.fill(1_000_000)
            system.settle()
        run.compare(backup, "s", run.rounds(systems, lambda system: timed(system.back_up)))
        run.compare(search, "s", run.rounds(systems, lambda system: timed(lambda: big_keys(system))))
        run.state(restore, "s", run.rounds(holdfasts, restored))


def shard_add(run: Run) -> None:
    name, keys = "`shard add`, 500 MB to move under 5,000 requests/s", 1_000_000
    load = ["--mix", "get,set", "-r", str(keys), "-d", "1000", "--rate", "5000"]
    if not run.wants(name):
        return
    speeds, delays = {}, {}
    for system in run.holdfasts():
        with running(system):
            system.fill(keys, "-d", 1000)
            rounds = []
            for _ in range(run.options.rounds):
                system.settle()
                before = system.load(*load, "--seconds", 3)["latency_ms"]["p99"]
                with system.loaded(*load) as meanwhile:
                    seconds = timed(lambda: system.order("shard", "add"))  # noqa: B023
                assert system.call("DBSIZE") == keys
                rounds.append((500 / seconds, meanwhile["latency_ms"]["p99"] / before))
                if len(rounds) < run.options.rounds:
                    system.order("shard", "remove", json.loads(system.order("status"))["shards"][-1]["id"])
        speeds[system.name], delays[system.name] = map(statistics.median, zip(*rounds))
    run.state(name, "MB/s", speeds, least=50)
    run.state("Clients' p99 meanwhile", "× before", delays, most=8)


def api(run: Run) -> None:
    name = "Slowest request of the dashboard's API, 3 shards"

    def slowest(system: System) -> float:
        found = re.search(r"dashboard +(\S+)/#(\S+)", (system.folder / "log").read_text())
        assert found
        requests = [urllib.request.Request(f"{found[1]}/api/v1/{page}", headers={"authorization": f"Bearer {found[2]}"})
                    for page in ("status", "events", "figures", "slots", "slowlog", "bigkeys", "parameters", "backups")]
        return 1000 * max(timed(lambda: urllib.request.urlopen(request).read()) for request in requests)  # noqa: B023

    if run.wants(name):
        systems = run.holdfasts("--shards", "3")
        with running(*systems):
            for system in systems:
                system.fill(1_000_000)
            run.state(name, "ms", run.rounds(systems, slowest))


def job_queue(run: Run) -> None:
    """On three shards its keys are placed together after some seconds, so the first ones do not count."""
    app = run.folder / "bullmq"

    def jobs_per_second(system: System) -> float:
        ca = system.data / "tls/ca.crt" if isinstance(system, Holdfast) else system.folder / "tls.pem"
        environment = {**os.environ, "REDIS_URL": system.uri, "CA_FILE": str(ca)}
        with subprocess.Popen(["node", app / "main.js"], env=environment, stdin=subprocess.PIPE,
                              stdout=subprocess.PIPE) as node:
            assert node.stdout
            rates = [float(node.stdout.readline()) for _ in range(3)]
            node.communicate()
        return rates[-1]

    for shards in "1", "3":
        if not run.wants(name := f"BullMQ on {shards} shard{'s' * (shards != '1')}"):
            continue
        shutil.copytree(Path(__file__).parents[2] / "clients/apps/bullmq", app, dirs_exist_ok=True)
        subprocess.run(["npm", "install", "--silent", "--no-audit", "--no-fund", "--prefix", app], check=True)
        systems = [*run.holdfasts("--shards", shards), *run.peers()]
        with running(*systems):
            for _ in range(int(shards) - 1):
                jobs_per_second(systems[0])
            run.compare(name, "jobs/s", run.rounds(systems, jobs_per_second))


PARTS = [job_queue, restart, imports, on_a_million_keys, shard_add, api]
