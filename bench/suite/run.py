"""One run: its systems, its rounds and its table."""

import argparse
import contextlib
import itertools
import re
import shutil
import statistics
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from .systems import Holdfast, Peer, System

EVERYSEC = ["--persistence", "aof-everysec"]
# The least ratio of a row that names no other.
TARGET = 0.9


class Run:
    def __init__(self, options: argparse.Namespace, folder: Path) -> None:
        self.options, self.folder, self.numbers = options, folder, itertools.count()
        self.peer_servers: dict[str, str] = dict(options.peer)
        self.columns = ["Holdfast", *["Before"] * bool(options.before), *self.peer_servers]
        # Of the rows with the usual target.
        self.ratios: list[float] = []
        self.missed: list[str] = []
        self.rows = 0
        print("| Row | Unit | " + " | ".join(self.columns) + " | Ratio | Target |")
        print("| --- | --- |" + " ---: |" * (len(self.columns) + 2), flush=True)

    def wants(self, *names: str) -> bool:
        return any(re.search(self.options.only, name) for name in names)

    def new_folder(self) -> Path:
        return self.folder / str(next(self.numbers))

    def holdfasts(self, *options: str) -> list[Holdfast]:
        builds = {"Holdfast": self.options.binary, "Before": self.options.before}
        words = [*options] if "--persistence" in options else [*options, *EVERYSEC]
        return [Holdfast(name, self.new_folder(), self.options.binary, program, words)
                for name, program in builds.items() if program]

    def peers(self) -> list[Peer]:
        return [Peer(name, self.new_folder(), self.options.binary, server) for name, server in self.peer_servers.items()]

    def systems(self) -> list[System]:
        return [*self.holdfasts(), *self.peers()]

    def rounds(self, systems: Sequence[System], measure: Callable[[System], float]) -> dict[str, float]:
        """Each system's median. They take turns in changing order, since one pays for what the last has left to do."""
        figures: dict[str, list[float]] = {system.name: [] for system in systems}
        for number in range(self.options.rounds):
            for system in systems[:: -1 if number % 2 else 1]:
                figures[system.name].append(measure(system))
        return {name: statistics.median(values) for name, values in figures.items()}

    def compare(self, name: str, unit: str, figures: dict[str, float], target: float = TARGET) -> None:
        """A row whose ratio is to the best peer. More is better if the unit is a rate, and otherwise less."""
        ours, peers = figures["Holdfast"], [figures[peer] for peer in self.peer_servers]
        ratio = ours / max(peers) if unit.endswith("/s") else min(peers) / ours
        if target == TARGET:
            self.ratios.append(ratio)
        self.row(name, unit, figures, f"{ratio:.2f}", f"{target:.2g}", ratio >= target)

    def state(self, name: str, unit: str, figures: dict[str, float], least: float = 0, most: float = 0) -> None:
        """A row that has no ratio, and perhaps a bound for Holdfast's figure."""
        ours = figures["Holdfast"]
        target = f"≥ {least}" if least else f"≤ {most}" if most else ""
        self.row(name, unit, figures, "", target, least <= ours <= (most or ours))

    def row(self, name: str, unit: str, figures: dict[str, float], ratio: str, target: str, is_met: bool) -> None:
        cells = [number(figures[column]) if column in figures else "" for column in self.columns]
        self.rows += 1
        if not is_met:
            self.missed.append(name)
            target += ", missed"
        print("| " + " | ".join([name, unit, *cells, ratio, target]) + " |", flush=True)


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


@contextlib.contextmanager
def running(*systems: System) -> Iterator[None]:
    try:
        for system in systems:
            system.start()
        for system in systems:
            system.settle()
        yield
    finally:
        for system in systems:
            system.stop()
            shutil.rmtree(system.folder)
