"""Memory, disk and idle CPU."""

import contextlib
import time

from .client import Client
from .run import Run, running
from .systems import Peer, System, memory_bytes

MILLION = 1_000_000
# What is stored, how many requests store a million elements, and the request.
ELEMENTS = [
    ("string of 64 bytes", MILLION, "SET __key__ __value__"),
    ("field of a small hash", MILLION // 10, "HSET __key__" + "".join(f" field{n} value{n}" for n in range(10))),
    ("field of a large hash", MILLION, "HSET large __key__ value"),
    ("element of a list", MILLION, "RPUSH large __key__"),
    ("member of a set", MILLION, "SADD large __key__"),
    ("member of a sorted set", MILLION, "ZADD large __rand_int__ __key__"),
    ("entry of a stream", MILLION, "XADD large * field __key__"),
]


def used_memory(system: System) -> int:
    return int(system.call("INFO", "memory").split(b"used_memory:")[1].split()[0])


def elements(run: Run) -> None:
    def bytes_each(system: System, count: int, request: str) -> float:
        system.call("FLUSHALL", "SYNC")
        before = used_memory(system)
        system.fill(count, "--command", request)
        return (used_memory(system) - before) / MILLION

    if wanted := [row for row in ELEMENTS if run.wants(f"`used_memory` per {row[0]}")]:
        systems = run.systems()
        with running(*systems):
            for what, count, request in wanted:
                sizes = {system.name: bytes_each(system, count, request) for system in systems}
                run.state(f"`used_memory` per {what}", "bytes", sizes)


def full_cache(run: Run) -> None:
    """Values of 50 bytes to 50 kB replace the content of a cache several times."""
    name, maxmemory = "Full cache of 300 MB: peak resident memory", 300 * MILLION
    if not run.wants(name):
        return
    memory, disk = {}, {}
    for system in run.systems():
        with running(system), contextlib.ExitStack() as loads:
            system.call("CONFIG", "SET", "maxmemory", maxmemory, "maxmemory-policy", "allkeys-lru")
            # The peers refuse a few writes while their eviction is behind.
            lenient = ["--allow-errors"] if isinstance(system, Peer) else []
            for size, rate in (50, 20_000), (500, 10_000), (5000, 2000), (50_000, 300):
                loads.enter_context(system.loaded("--command", f"SET {size}:__key__ __value__", "-d", size, "-c", 4,
                                                  "-P", 8, "-r", 100 * MILLION, "--rate", rate, *lenient))
            time.sleep(40)
            memory[system.name] = max(memory_bytes(pid, "VmHWM") for pid in system.stores()) / maxmemory
            disk[system.name] = system.disk_bytes() / maxmemory
    run.state(name, "× `maxmemory`", memory, most=1.25)
    run.state("Its files, of all three copies", "× `maxmemory`", disk)


def idle(run: Run) -> None:
    rest, handshake = "CPU at rest", "CPU of a TLS connection's start"
    if not run.wants(rest, handshake):
        return

    def percent(system: System) -> float:
        before = system.cpu_seconds()
        time.sleep(2)
        return (system.cpu_seconds() - before) / 2 * 100

    def microseconds(system: System) -> float:
        before = system.cpu_seconds()
        for _ in range(200):
            Client(system.port).close()
        return (system.cpu_seconds() - before) / 200 * 1e6

    systems = run.systems()
    with running(*systems):
        run.compare(handshake, "µs", run.rounds(systems, microseconds))
        # New sentinels spend their first 15 s asking the nodes what they know.
        time.sleep(16)
        run.state(rest, "% of a core", run.rounds(systems, percent))


PARTS = [elements, full_cache, idle]
