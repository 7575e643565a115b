"""The longest wait of a bystander while another client does something large."""

import time
from collections.abc import Callable
from dataclasses import dataclass

from .client import Client
from .run import Run, running
from .systems import System

LARGE = b"x" * 50_000_000


def three_sets(system: System) -> None:
    for name in "abc":
        system.fill(500_000, "--command", f"SADD {name} __key__")


def many_keys(system: System) -> None:
    system.fill(1_000_000)


@dataclass
class Stall:
    name: str
    prepare: Callable[[System], object]
    act: Callable[[Client], object]


STALLS = [
    Stall("UNLINK of 3 sets of 500,000", three_sets, lambda client: client.call("UNLINK", "a", "b", "c")),
    Stall("FLUSHALL ASYNC of a million keys", many_keys, lambda client: client.call("FLUSHALL", "ASYNC")),
    Stall("KEYS over a million", many_keys, lambda client: client.call("KEYS", "*12345*")),
    Stall("SET of 50 MB", lambda _: None, lambda client: client.call("SET", "large", LARGE)),
    Stall("GET of 50 MB", lambda system: system.call("SET", "large", LARGE), lambda client: client.call("GET", "large")),
]


def longest_wait(system: System, stall: Stall) -> float:
    system.call("FLUSHALL", "SYNC")
    stall.prepare(system)
    system.settle()
    with Client(system.port) as client, system.loaded("--command", "GET other", "-c", 1) as report:
        stall.act(client)
        time.sleep(0.2)
    return float(report["latency_ms"]["max"])


def bystanders(run: Run) -> None:
    if wanted := [stall for stall in STALLS if run.wants(f"Stall: {stall.name}")]:
        systems = run.systems()
        with running(*systems):
            for stall in wanted:
                waits = run.rounds(systems, lambda system: longest_wait(system, stall))  # noqa: B023
                run.compare(f"Stall: {stall.name}", "ms", waits)


PARTS = [bystanders]
