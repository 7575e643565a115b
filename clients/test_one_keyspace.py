"""Commands, transactions and scripts over keys on three shards give what one Redis gives. SEED and SEQUENCES choose
the random ones."""

import concurrent.futures
import os
import random
import unittest

import cluster
from resp import Error, Holdfast, encode
from test_differences import Servers, until

SEQUENCES = int(os.environ.get("SEQUENCES", "2"))
STEPS = 120
# Two on each shard.
KEYS = ["b", "f", "c", "g", "a", "d"]
ONE, TWO, THREE = KEYS[::2]
UNORDERED = {"KEYS", "SMEMBERS", "SINTER", "SUNION", "SDIFF"}

DUMP = """
local all, names = {}, redis.call('keys', '*')
table.sort(names)
for _, key in ipairs(names) do
  local kind = redis.call('type', key).ok
  local read = {string = {'get', key}, list = {'lrange', key, 0, -1}, set = {'sort', key, 'alpha'},
                zset = {'zrange', key, 0, -1, 'withscores'}, hash = {'hget', key, 'f'}}
  all[#all + 1] = {key, kind, redis.call('ttl', key) > 0 and 1 or 0, redis.call(unpack(read[kind]))}
end
return all"""
CALL = "return redis.pcall(unpack(ARGV))"
# The second command is one that its shard may not have the keys for, after the first has written.
TWO_CALLS = """
local count = tonumber(ARGV[1])
local first = redis.pcall(unpack(ARGV, 2, count + 1))
return {type(first) == 'table' and first.err or first, redis.pcall(unpack(ARGV, count + 2))}"""


class Choice:
    def __init__(self, seed):
        self.random = random.Random(seed)

    def command(self, is_nested=False):
        a, b, c = (self.random.choice(KEYS) for _ in range(3))
        n, pick = self.random.randrange(5), self.random.choice
        end, other = pick(["LEFT", "RIGHT"]), pick(["LEFT", "RIGHT"])
        single = [f"SET {a} {n}", f"SET {a} v EX 1000", f"RPUSH {a} {n} {b}", f"SADD {a} {n} {b}", f"INCR {a}",
                  f"ZADD {a} {n} {b} 2 {c}", f"HSET {a} f {n}", f"GET {a}", f"LPOP {a}", f"EXPIRE {a} 1000", f"DEL {a}"]
        several = [
            f"MSET {a} {n} {b} x {c} y", f"MSETNX {a} {n} {b} x", f"MGET {a} {b} {c}", f"DEL {a} {b}", f"UNLINK {a} {b}",
            f"EXISTS {a} {b} {c}", f"TOUCH {a} {b}", f"RENAME {a} {b}", f"RENAMENX {a} {b}", f"COPY {a} {b}",
            f"COPY {a} {b} REPLACE", f"COPY {a} {b} DB 1", f"MOVE {a} 1", f"SMOVE {a} {b} {n}", f"SMOVE {a} {b} {c}",
            f"LMOVE {a} {b} {end} {other}", f"RPOPLPUSH {a} {b}", f"LMPOP 3 {a} {b} {c} {end} COUNT 2",
            f"ZMPOP 2 {a} {b} MIN", f"BLPOP {a} {b} {c} 0.01", f"BZPOPMAX {a} {b} 0.01", f"BLMOVE {a} {b} {end} {other} 0.01",
            f"BLMPOP 0.01 2 {a} {b} {end}", f"BLMPOP 0.01 2 {a} {b} UP", f"SUNIONSTORE {a} {b} {c}", f"SINTERSTORE {a} {b} {c}",
            f"SDIFFSTORE {a} {b} {c}", f"SINTERCARD 2 {a} {b}", f"ZUNIONSTORE {a} 2 {b} {c}", f"ZRANGESTORE {a} {b} 0 -1",
            f"ZDIFF 2 {a} {b}", f"BITOP OR {a} {b} {c}", f"SORT {a} ALPHA STORE {b}", f"SORT {a} ALPHA GET * GET *->f GET #",
            f"SORT_RO {a} ALPHA GET *", "DBSIZE"]
        rare = ["FLUSHDB", "FLUSHALL", "SELECT 1", "SELECT 0", "SELECT 0"] + ["KEYS *", "SWAPDB 0 1"] * (not is_nested)
        return pick(self.random.choices([single, several, rare], [10, 14, 1])[0]).split()

    def script(self):
        first, second = self.command(True), self.command(True)
        if any(words[0].startswith(("BL", "BZ", "SELECT")) for words in (first, second)):
            return self.script()
        declared = self.random.sample(KEYS, self.random.randrange(3))
        return self.random.choice([["EVAL", CALL, len(declared), *declared, *first],
                                   ["EVAL", TWO_CALLS, len(declared), *declared, len(first), *first, *second]])

    def step(self):
        kind = self.random.choices(["command", "script", "multi", "watch"], [6, 3, 3, 1])[0]
        if kind in ("command", "script"):
            return [getattr(self, kind)()]
        inner = [self.command(True) if self.random.random() < 0.85 else self.script()
                 for _ in range(self.random.randrange(1, 5))]
        watch = [["WATCH", *self.random.sample(KEYS, 3)], ["SET", self.random.choice(KEYS), "w"]] * (kind == "watch")
        return [*watch, ["MULTI"], *inner, ["EXEC"]]


def comparable(words, reply):
    if isinstance(reply, Error):
        # Redis 7.0 and 7.2 word some of them otherwise.
        return reply.split()[0]
    if isinstance(reply, list):
        replies = [comparable([None], each) for each in reply]
        return sorted(replies) if words[0] in UNORDERED else replies
    return reply


class LikeOneRedis(Servers):
    maxDiff = None

    def test_the_keys_are_on_all_shards(self):
        shards = [cluster.client().cluster("keyslot", key) // 5462 for key in KEYS]
        self.assertEqual(shards, [0, 0, 1, 1, 2, 2])

    def test_random_sequences(self):
        first = int(os.environ.get("SEED", "1"))
        for seed in range(first, first + SEQUENCES):
            with self.subTest(seed=seed):
                self.lockstep(Choice(seed), resp3=seed % 2 == 0)

    def lockstep(self, choice, resp3):
        with self.servers[0].connect(resp3=resp3) as theirs, self.servers[1].connect(resp3=resp3) as ours:
            history = []
            for commands in [[["FLUSHALL"]], *(choice.step() for _ in range(STEPS))]:
                if len(history) % 8 == 7:
                    commands.append(["EVAL_RO", DUMP, 0])
                history.append(str(commands).replace(repr(DUMP), "DUMP").replace(repr(TWO_CALLS), "TWO_CALLS"))
                for connection in (theirs, ours):
                    for words in commands:
                        connection.send(*words)
                expected, got = ([comparable(words, it.reply()) for words in commands] for it in (theirs, ours))
                self.assertEqual(got, expected, "\n".join(history[-10:]))

    def test_a_pipeline_of_mgets_keeps_its_order(self):
        def program(server):
            with server.connect() as c:
                reads = [["MGET", *KEYS], ["MGET", ONE], ["MGET"], ["MGET", THREE, TWO]]
                pipeline = [words for turn in range(3) for words in [*reads, ["MSET", ONE, turn, TWO, turn], *reads]]
                c.socket.sendall(b"".join(encode(*words) for words in pipeline))
                return [c.reply() for _ in pipeline]

        self.assertEqual(self.same(program)[-1], [None, "2"])

    def test_a_scheduler_pushes_to_the_queue_that_a_job_names(self):
        script = """
        local job = redis.call('zrange', KEYS[1], 0, 0)[1]
        redis.call('zrem', KEYS[1], job)
        return redis.call('lpush', job, 'job')"""

        def program(server):
            with server.connect() as c:
                c("ZADD", ONE, 1, TWO, 2, THREE)
                return [c("EVAL", script, 1, ONE) for _ in range(2)], c("EXISTS", ONE), c("LPOP", TWO), c("LPOP", THREE)

        self.assertEqual(self.same(program), ([1, 1], 0, "job", "job"))

    def test_scripts_see_and_flush_all_keys(self):
        sweep = """
        local cursor = '0'
        repeat
          local found = redis.call('scan', cursor, 'match', 'k1*')
          cursor = found[1]
          if #found[2] > 0 then redis.call('del', unpack(found[2])) end
        until cursor == '0'
        return {#redis.call('keys', 'k*'), redis.call('dbsize')}"""

        def program(server):
            with server.connect() as c:
                c("MSET", *(word for number in range(300) for word in (f"k{number}", number)))
                total = c("EVAL", "local sum = 0 for i = 0, 299 do sum = sum + (redis.call('get', 'k' .. i) or 0) end return sum", 0)
                swept = c("EVAL", sweep, 0)
                c("EVAL", "redis.call('flushall') return redis.call('mset', unpack(ARGV))", 0, ONE, 1, TWO, 2, THREE, 3)
                return total, swept, sorted(c("KEYS", "*"))

        self.assertEqual(self.same(program), (44850, [189, 189], sorted([ONE, TWO, THREE])))

    def test_rare_arguments(self):
        def program(server):
            with server.connect() as c, server.connect() as watcher:
                for key in (ONE, TWO):
                    c("RPUSH", key, "x")
                c("XADD", THREE, "1-1", "f", 1)
                watcher("WATCH", THREE)
                seen = [c("EVAL_RO", "return redis.call('xlen', KEYS[2])", 2, ONE, THREE)]
                watcher("MULTI"), watcher("PING")
                seen += [watcher("EXEC"), c("XREAD", "BLOCK", 1, "STREAMS", ONE, THREE, 0, 0).split()[0]]
                seen += [sorted(c("EVAL", "return redis.call('scan', 0, 'type', 'list', 'count', 1e5)[2]", 0))]
                c("MULTI"), c("COPY", ONE, TWO, "DB", 99), c("FLUSHDB")
                return [*seen, c("EXEC"), c("DBSIZE")]

        self.assertEqual(self.same(program)[:4], [1, ["PONG"], "WRONGTYPE", [ONE, TWO]])

    def test_events_come_once_and_a_lent_key_keeps_its_time_to_live(self):
        def program(server):
            with server.connect() as listener, server.connect() as c:
                c("SET", ONE, "v", "EX", 1000), c("RPUSH", THREE, "x", "y")
                c("CONFIG", "SET", "notify-keyspace-events", "KA")
                listener("PSUBSCRIBE", "__keyspace@0__:*")
                c("RENAME", ONE, TWO), c("LMOVE", THREE, ONE, "LEFT", "RIGHT")
                events = sorted(tuple(listener.read()[2:]) for _ in range(4))
                c("CONFIG", "SET", "notify-keyspace-events", "")
                return events, listener.read_within(0.1), c("TTL", TWO) > 990

        self.assertEqual(self.same(program)[1:], (None, True))

    def test_waiters_over_shards_are_served_in_their_order(self):
        def program(server):
            with server.connect(0) as first, server.connect(0) as second, server.connect(0) as c:
                # Holdfast counts a waiter for each key.
                each = 3 if isinstance(server, Holdfast) else 1
                for count, waiter in [(each, first), (2 * each, second)]:
                    waiter.send("BLPOP", ONE, TWO, THREE, 0)
                    until(lambda count=count: f"blocked_clients:{count}\r" in c("INFO", "clients"))
                c("RPUSH", THREE, "x")
                served = [first.reply()]
                c("MULTI"), c("RPUSH", TWO, "y"), c("RPUSH", THREE, "z"), c("EXEC")
                return [*served, second.reply(), c("LPOP", THREE)]

        self.assertEqual(self.same(program), [[THREE, "x"], [TWO, "y"], "z"])

    def test_streams_are_read_over_shards(self):
        def program(server):
            with server.connect() as reader, server.connect() as c:
                for key in (ONE, TWO, THREE):
                    c("XGROUP", "CREATE", key, "g", "$", "MKSTREAM")
                read = ["XREADGROUP", "GROUP", "g", "me", "BLOCK", 0, "STREAMS", ONE, TWO, THREE, ">", ">", ">"]
                c("XADD", THREE, "1-1", "f", 3), c("XADD", ONE, "1-1", "f", 1)
                seen = [reader(*read), reader("XREAD", "BLOCK", 10, "STREAMS", ONE, TWO, "$", "$")]
                reader.send(*read)
                c("XADD", TWO, "2-2", "f", 2)
                return [*seen, reader.reply()]

        self.assertEqual([[name for name, _ in each or []] for each in self.same(program)], [[ONE, THREE], [], [TWO]])


class Concurrently(unittest.TestCase):
    def setUp(self):
        self.server = Holdfast()
        with self.server.connect() as c:
            c("FLUSHALL")

    def together(self, *programs):
        """Each on a connection of its own, through both proxies."""
        def run(program):
            with self.server.connect() as c:
                return program(c)

        with concurrent.futures.ThreadPoolExecutor(len(programs)) as pool:
            return list(pool.map(run, programs))

    def test_nobody_sees_a_part_of_an_mset(self):
        def writer(name):
            return lambda c: {c("MSET", *(word for key in KEYS for word in (key, f"{name}{turn}"))) for turn in range(60)}

        def reader(c):
            return {len(set(c("MGET", *KEYS))) for _ in range(100)}

        self.assertEqual(self.together(writer("x"), writer("y"), reader, reader), [{"OK"}, {"OK"}, {1}, {1}])

    def test_transfers_keep_their_sum_while_primaries_die(self):
        # The nodes of the shared cluster have long logs to replay, and the next kill would take the majority.
        self.enterContext(cluster.another())
        self.server = Holdfast()
        script = "redis.call('decr', ARGV[1]) return redis.call('incr', ARGV[2])"

        def transfers(c):
            done = 0
            while killing.kills < cluster.SHARDS:
                a, b = random.sample(KEYS, 2)
                c("MULTI"), c("DECR", a), c("INCR", b), c("INCR", "done")
                self.assertEqual([type(each) for each in c("EXEC")], [int] * 3)
                self.assertIs(type(c("EVAL", script, 0, b, a)), int)
                self.assertEqual(sum(int(value or 0) for value in c("MGET", *KEYS)), 0)
                done += 1
            return done

        with cluster.Killing(pause=0.7) as killing:
            done = sum(self.together(transfers, transfers, transfers))
        self.assertEqual(self.together(lambda c: c("GET", "done")), [str(done)])

    def test_libraries_that_are_loaded_at_once_end_the_same_on_all_shards(self):
        def loader(version):
            code = f"#!lua name=raced\nredis.register_function('raced', function() return {version} end)"
            return lambda c: {c("FUNCTION", "LOAD", "REPLACE", code) for _ in range(10)}

        self.assertEqual(self.together(*map(loader, range(4))), [{"raced"}] * 4)
        with self.server.connect() as c:
            self.assertEqual(len({c("FCALL", "raced", 1, key) for key in KEYS}), 1)
            c("FUNCTION", "DELETE", "raced")

    def test_the_slow_log_has_transactions_and_writes_over_shards(self):
        with self.server.connect() as c:
            c("CONFIG", "SET", "slowlog-log-slower-than", 0)
            c("SLOWLOG", "RESET")
            c("MULTI"), c("SET", ONE, 1), c("INCR", ONE), c("EXEC")
            c("RENAME", ONE, TWO)
            logged = [entry[3] for entry in c("SLOWLOG", "GET", 100)]
            c("CONFIG", "SET", "slowlog-log-slower-than", 10000)
            c("DEL", TWO)
        self.assertIn(["EXEC", "SET", "INCR"], logged)
        self.assertIn(["RENAME", ONE, TWO], logged)

    def test_large_values_travel_only_when_they_must(self):
        megabyte = "x" * 2**20
        with self.server.connect() as c:
            for key in (ONE, TWO):
                for _ in range(34):
                    c("RPUSH", key, megabyte)
                c("RPUSH", key, "last")
            self.assertEqual(c("LMOVE", ONE, TWO, "RIGHT", "RIGHT"), "last")
            self.assertEqual(c("BRPOP", THREE, TWO, ONE, 1), [TWO, "last"])
            c("MULTI"), c("RPUSH", ONE, "x"), c("RPUSH", TWO, "x")
            self.assertEqual(c("EXEC"), [35, 36])
            self.assertIn("32 MiB", c("RENAME", ONE, THREE))
            self.assertEqual([c("LLEN", key) for key in (ONE, TWO, THREE)], [35, 36, 0])
            self.assertEqual(c("DEL", ONE, TWO), 2)


if __name__ == "__main__":
    unittest.main()
