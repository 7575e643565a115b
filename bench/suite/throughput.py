"""Requests per second, of every kind of command."""

import contextlib
import hashlib
import random
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from .client import Client
from .run import TARGET, Run, running
from .systems import System

KEYS = 100_000
LUA = Path(__file__).parents[2] / "engine/benches/lua"
RATE_LIMITER = """local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], 60) end
return count <= 100"""
SCRIPTS = {"limiter": RATE_LIMITER, **{name: (LUA / f"{name}.lua").read_text() for name in ("json", "arithmetic")}}


def commands(text: str) -> list[str]:
    return [word for command in text.split(";") for word in ("--command", command)]


def script(name: str) -> str:
    return f"EVALSHA {hashlib.sha1(SCRIPTS[name].encode()).hexdigest()} 1 __key__"


@contextlib.contextmanager
def writing(system: System) -> Iterator[None]:
    with system.loaded("-r", 1, "-c", 10):
        yield


@contextlib.contextmanager
def waiting(system: System, clients: int) -> Iterator[None]:
    with system.loaded("--command", "BLPOP queue 1", "-c", clients):
        while int(system.call("INFO", "clients").split(b"blocked_clients:")[1].split()[0]) < clients * 0.9:
            pass
        yield


@contextlib.contextmanager
def listening(system: System, clients: int) -> Iterator[None]:
    def listen(client: Client) -> None:
        last = b""
        while not last.endswith(b"+RESET\r\n"):
            last = last[-8:] + client.socket.recv(1 << 16)
        client.close()

    subscribers = [Client(system.port) for _ in range(clients)]
    threads = [threading.Thread(target=listen, args=[client]) for client in subscribers]
    for client, thread in zip(subscribers, threads):
        client.call("SUBSCRIBE", "news")
        thread.start()
    yield
    for client, thread in zip(subscribers, threads):
        client.send("RESET")
        thread.join()


@dataclass
class Load:
    name: str
    # Commands, separated by semicolons, that count as one request.
    request: str
    options: str = ""
    # Requests, each sent once for so many keys beforehand.
    data: Sequence[tuple[int, str]] = ()
    beside: Callable[[System], contextlib.AbstractContextManager[object]] = contextlib.nullcontext
    target: float = TARGET


SET, GET, P16 = "SET __key__ __value__", "GET __key__", "-P 16"
MGET, MSET = "MGET" + " __key__" * 20, "MSET" + " __key__ __value__" * 20
STRINGS = [(KEYS, SET)]
HASHES = [(20_000, "HSET __key__" + "".join(f" field{n} value{n}" for n in range(10)))]
RANKING = [(KEYS, "ZADD ranking __rand_int__ __key__")]
DOCUMENTS = [(1000, "SET __key__ " + "".join((LUA / "document.json").read_text().split()))]

ONE_SHARD = [
    Load("SET", SET, "", STRINGS, target=1.6),
    Load("SET, pipeline 16", SET, P16, STRINGS, target=1.5),
    Load("SET, 1 connection", SET, "-c 1", STRINGS, target=0.8),
    Load("SET, 500 connections", SET, "-c 500", STRINGS),
    Load("GET", GET, "", STRINGS, target=1.7),
    Load("GET, pipeline 16", GET, P16, STRINGS, target=1.5),
    Load("GET, 1 connection", GET, "-c 1", STRINGS),
    Load("GET, 500 connections", GET, "-c 500", STRINGS),
    Load("MGET of 20, pipeline 16", MGET, P16, STRINGS),
    Load("MSET of 20", MSET, "", STRINGS),
    Load("SCAN of 100", "SCAN __rand_int__ COUNT 100", "", STRINGS),
    Load("GET of a key that is being written", GET, "-r 1 -c 10", STRINGS, writing),
    Load("SET with a TTL, pipeline 16", f"{SET} EX 1", P16),
    Load("INCR, pipeline 16", "INCR __key__", P16),
    Load("SET 1 KiB, pipeline 16", SET, f"{P16} -d 1024"),
    Load("SET 100 KiB", SET, "-r 500 -d 102400"),
    Load("GET 100 KiB", GET, "-r 500", [(500, "SETRANGE __key__ 102399 x")]),
    Load("HSET, pipeline 16", "HSET __key__ field5 __rand_int__", f"{P16} -r 20000", HASHES),
    Load("HGETALL of 10, pipeline 16", "HGETALL __key__", f"{P16} -r 20000", HASHES),
    Load("LPUSH and RPOP, pipeline 16", "LPUSH queue __value__; RPOP queue", P16),
    Load("LRANGE of 100", "LRANGE list 0 99", "", [(KEYS, "RPUSH list __key__")]),
    Load("SADD and SREM, pipeline 16", "SADD set __rand_int__; SREM set __rand_int__", P16),
    Load("SINTER of 1,000 and about 630", "SINTER a b", "", [(1000, "SADD a __key__"), (1000, "SADD b key:__rand_int__")]),
    Load("ZINCRBY, pipeline 16", "ZINCRBY ranking 7 __key__", P16, RANKING),
    Load("ZRANGE of 100", "ZRANGE ranking 0 99 REV WITHSCORES", "", RANKING),
    Load("XADD, pipeline 16", "XADD events MAXLEN ~ 10000 * field __value__", P16),
    Load("XADD and XREADGROUP", "XADD events MAXLEN ~ 10000 * field __value__;"
         "XREADGROUP GROUP workers worker COUNT 1 NOACK STREAMS events >", "",
         [(1, "XGROUP CREATE events workers $ MKSTREAM")]),
    Load("PFADD, pipeline 16", "PFADD __key__ __rand_int__:__rand_int__", f"{P16} -r 1000"),
    Load("BITFIELD, pipeline 16", "BITFIELD __key__ INCRBY u8 800 1", P16),
    Load("GEOSEARCH in 10,000", "GEOSEARCH places FROMLONLAT __rand_int__e-5 __rand_int__e-5 BYRADIUS 5 km COUNT 10 ASC", "",
         [(10_000, "GEOADD places __rand_int__e-4 __rand_int__e-4 __key__")]),
    Load("MULTI with three writes", "MULTI; INCR {a}n; SET {a}__key__ __value__; EXPIRE {a}n 60; EXEC"),
    Load("Script: rate limiter", script("limiter")),
    Load("Script: rate limiter, 1 connection", script("limiter"), "-c 1", target=0.8),
    Load("Script: 2 KB of JSON", script("json"), "-r 1000", DOCUMENTS),
    Load("Script: 5,000 arithmetic steps", script("arithmetic"), "-r 1000", DOCUMENTS),
    Load("PUBLISH to 1, pipeline 16", "PUBLISH news __value__", P16, (), lambda system: listening(system, 1)),
    Load("PUBLISH to 50", "PUBLISH news __value__", "", (), lambda system: listening(system, 50)),
    Load("LPUSH to 50 in BLPOP", "LPUSH queue __value__", "-c 10", (), lambda system: waiting(system, 50)),
    Load("LPUSH to 2,000 in BLPOP", "LPUSH queue __value__", "-c 10", (), lambda system: waiting(system, 2000)),
]
ALWAYS = [
    Load("`aof-always`: SET", SET, "", STRINGS, target=1),
    Load("`aof-always`: SET, pipeline 16", SET, P16, STRINGS, target=1.1),
]
THREE_SHARDS = [
    Load("3 shards: SET", SET, "", STRINGS),
    Load("3 shards: SET, pipeline 16", SET, P16, STRINGS),
    Load("3 shards: GET, pipeline 16", GET, P16, STRINGS),
    Load("3 shards: MGET of 20", MGET, "", STRINGS),
    Load("3 shards: MGET of 20, pipeline 16", MGET, P16, STRINGS),
    Load("3 shards: MSET of 20", MSET, "", STRINGS),
]
MANY_SHARDS = Load("64 shards: SET, pipeline 16", SET, P16, STRINGS)


def prepare(system: System, load: Load) -> None:
    system.call("FLUSHALL", "SYNC")
    for source in SCRIPTS.values():
        system.call("SCRIPT", "LOAD", source)
    for count, request in load.data:
        system.fill(count, *commands(request))


def rate(run: Run, system: System, load: Load) -> float:
    keys = [] if "-r" in load.options else ["-r", str(KEYS)]
    # With one seed for all rounds, the later ones would only repeat what the first has written.
    words = ["--seed", str(random.getrandbits(32)), *keys, *load.options.split(), *commands(load.request)]
    with load.beside(system):
        report = system.load("--seconds", run.options.seconds, *words)
    return float(report["throughput_per_second"])


def measure(run: Run, systems: Sequence[System], load: Load) -> dict[str, float]:
    for system in systems:
        prepare(system, load)
    return run.rounds(systems, lambda system: rate(run, system, load))


def beside_peers(run: Run) -> None:
    shapes = [([], ONE_SHARD), (["--persistence", "aof-always"], ALWAYS), (["--shards", "3"], THREE_SHARDS)]
    for options, loads in shapes:
        if wanted := [load for load in loads if run.wants(load.name)]:
            systems = [*run.holdfasts(*options), *run.peers()]
            with running(*systems):
                for load in wanted:
                    run.compare(load.name, "requests/s", measure(run, systems, load), load.target)


def many_shards(run: Run) -> None:
    if not run.wants(MANY_SHARDS.name):
        return
    shares = {}
    for many, one in zip(run.holdfasts("--shards", "64"), run.holdfasts()):
        one.name = "one"
        with running(many, one):
            rates = measure(run, [many, one], MANY_SHARDS)
        shares[many.name] = rates[many.name] / rates[one.name]
    run.state(MANY_SHARDS.name, "× one shard", shares, least=0.7)


def internal_tls(run: Run) -> None:
    load = Load("Mutual TLS over TCP inside: SET, pipeline 16", SET, P16, STRINGS)
    if run.wants(load.name):
        systems = [*run.holdfasts("--tcp-only", "--internal-tls", "require"), *run.peers()]
        with running(*systems):
            run.compare(load.name, "requests/s", measure(run, systems, load))


PARTS = [beside_peers, many_shards, internal_tls]
