"""Many instances on one installation."""

import contextlib
import json
import os
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from functools import partial

from .jobs import peer_loads, write_rdb
from .run import Run, running
from .systems import Holdfast, memory_bytes, timed

IDLE_INSTANCES = 200
RATE_LIMIT = 20_000
LIMITED = f"flooded, with a `rate-limit` of {RATE_LIMIT:,}"


@contextlib.contextmanager
def installation(run: Run) -> Iterator[Holdfast]:
    """One whose `default` leaves room for other instances."""
    system = run.holdfasts()[0]
    with running(system):
        system.order("resize", "--memory", "64mb")
        yield system


def median(run: Run, measure: Callable[[], float]) -> float:
    return statistics.median(measure() for _ in range(run.options.rounds))


def many(run: Run) -> None:
    idle = f"{IDLE_INSTANCES} idle instances"
    create, cpu, memory = "Instances: `create` to the first answered write", f"{idle}: CPU of a node", f"{idle}: memory of a node"
    busy, killed = f"{idle}: SET in a busy one", f"{idle}: a node killed, until all have answered a write"
    if not run.wants(create, cpu, memory, busy, killed):
        return
    with installation(run) as system:
        def rate(of: Holdfast) -> float:
            return float(of.load("--mix", "set", "-r", 100_000, "--seconds", 2 * run.options.seconds)["throughput_per_second"])

        def percent() -> float:
            nodes = system.stores()
            before = system.cpu_seconds(*nodes)
            time.sleep(2)
            return (system.cpu_seconds(*nodes) - before) / len(nodes) / 2 * 100

        def outage() -> float:
            system.settle()
            # The nodes take turns, so that the one that dies has primaries. The last one votes only a while after its start.
            time.sleep(5)
            begun = time.monotonic()
            os.kill(min(system.stores()), signal.SIGKILL)
            for client in clients:
                client.send("INCR", "count")
            assert len({client.reply() for client in clients}) == 1
            return time.monotonic() - begun

        instances, seconds = [], []
        for number in range(IDLE_INSTANCES):
            begun = time.monotonic()
            instances.append(system.create(f"team-{number}", "--memory", "8mb"))
            instances[-1].call("SET", "count", 0)
            seconds.append(time.monotonic() - begun)
        run.state(f"{create}, slowest of {IDLE_INSTANCES}", "s", {"Holdfast": max(seconds)}, most=1)
        # Until the proxy has closed their links, and those writes are archived.
        time.sleep(65)
        run.state(cpu, "% of a core", {"Holdfast": median(run, percent)}, most=5)
        run.state(memory, "MiB", {"Holdfast": max(memory_bytes(pid, "VmRSS") for pid in system.stores()) / 2**20}, most=300)
        with installation(run) as alone:
            run.state(busy, "× alone", {"Holdfast": median(run, lambda: rate(system) / rate(alone))}, least=0.95)
        with contextlib.ExitStack() as opened:
            clients = [opened.enter_context(instance.connect()) for instance in instances]
            run.state(killed, "s", {"Holdfast": median(run, outage)}, most=1)


def neighbours(run: Run) -> None:
    name = "Instances: p99 beside one that is"
    if not run.wants(*(f"{name} {state}" for state in ("full", "flooded", LIMITED, "in endless scripts"))):
        return
    flood = ["--mix", "get,set", "-r", "10000", "-c", "200", "-P", "16"]
    loads = {
        "full": ["--mix", "set", "-d", "1000", "-r", "10000000", "--rate", "5000"],
        "flooded": flood,
        LIMITED: flood,
        "in endless scripts": ["--command", "EVAL while(true)do(tostring)(1)end 0", "-c", "1"],
    }
    with installation(run) as system:
        quiet, noisy = system.create("quiet", "--memory", "64mb"), system.create("noisy", "--memory", "16mb")

        def p99() -> float:
            load = ["--mix", "get,set", "-r", "10000", "-c", "10", "--rate", "2000"]
            return float(quiet.load(*load, "--seconds", 2 * run.options.seconds)["latency_ms"]["p99"])

        def ratio(load: list[str]) -> float:
            before = p99()
            with noisy.loaded(*load, "--allow-errors"):
                return p99() / before

        for state, load in loads.items():
            system.order("--instance", "noisy", "parameters", "set", f"rate-limit={RATE_LIMIT * (state == LIMITED)}")
            run.state(f"{name} {state}", "× beside an idle one", {"Holdfast": median(run, partial(ratio, load))}, most=3)
            if state == "full":
                noisy.call("FLUSHALL", "SYNC")


def restore(run: Run) -> None:
    name, keys, file = "Instances: restore of 1 GB into a new one", 1_000_000, run.folder / "clone.rdb"
    if not run.wants(name):
        return
    write_rdb(file, keys, 1000)
    with installation(run) as system:
        system.create("shop", "--memory", "1500mb")
        system.order("--instance", "shop", "import", file)
        backup = json.loads(system.order("--instance", "shop", "backup", "create"))["id"]
        # The first backup is drilled, which is no part of a restore.
        system.order("delete", "shop", "--yes", "shop", "--no-backup")

        def once() -> float:
            seconds = timed(lambda: system.create("shop-test", "--from", "shop", "--backup", backup))
            system.order("delete", "shop-test", "--yes", "shop-test", "--no-backup")
            return seconds

        seconds = {"Holdfast": median(run, once)}
    for peer in run.peers():
        seconds[peer.name] = median(run, lambda: peer_loads(peer, file, keys))  # noqa: B023
    run.compare(name, "s", seconds, 1 / 1.5)


PARTS = [many, neighbours, restore]
