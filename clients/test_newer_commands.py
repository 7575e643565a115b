"""Libraries' own helpers for what came after Redis 7.2, on a cluster that says it is Redis 8: redis-py's here,
node-redis' and redis-rs' in `apps`."""

import shutil
import subprocess
import time
import unittest

import redis

import cluster
from resp import Holdfast
from test_applications import build, environment, needs_node


def offer(edition):
    """Has clients take the cluster for this server; returns when the proxy does."""
    cluster.operator("parameters", "set", f"compatibility={edition}")
    wanted = {"7.4": "7.4", "8": "8.", "valkey": "7.2"}[edition]
    deadline = time.monotonic() + 20
    while True:
        with cluster.client(decode_responses=True) as client:
            info = client.info("server")
            as_valkey = info.get("server_name") == "valkey"
            if info["redis_version"].startswith(wanted) and as_valkey == (edition == "valkey"):
                return
        assert time.monotonic() < deadline, info
        time.sleep(0.05)


class Redis8(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        offer("8")

    @classmethod
    def tearDownClass(cls):
        offer("7.4")

    def setUp(self):
        self.r = cluster.client(decode_responses=True)
        self.r.flushall()

    def tearDown(self):
        self.r.close()

    def test_fields_expire(self):
        r = self.r
        r.hset("h", mapping={"a": 1, "b": 2, "c": 3})
        self.assertEqual(r.hexpire("h", 100, "a", "x"), [1, -2])
        self.assertEqual(r.hexpire("h", 50, "a", gt=True), [0])
        self.assertIn(r.httl("h", "a", "b"), ([100, -1], [99, -1]))
        self.assertEqual(r.hpersist("h", "a"), [1])
        self.assertEqual(r.hsetex("h", mapping={"d": 4}, ex=100), 1)
        self.assertEqual(r.hsetex("h", mapping={"e": 5}, px=30), 1)
        self.assertEqual(r.hgetex("h", "a", "d", ex=100), ["1", "4"])
        self.assertEqual(r.hgetdel("h", "b", "x"), ["2", None])
        deadline = time.monotonic() + 20
        # The primary has it deleted: then it does not count any more.
        while r.hlen("h") > 3:
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.01)
        self.assertEqual(r.hgetall("h"), {"a": "1", "c": "3", "d": "4"})
        self.assertEqual(r.info("keyspace")["db0"]["subexpiry"], 1)

    def test_a_hash_moves_with_its_deadlines(self):
        r = self.r
        r.hsetex("h", mapping={"a": 1}, exat=33_177_117_420)
        self.assertTrue(r.copy("h", "{h}copy"))
        self.assertEqual(r.hexpiretime("{h}copy", "a"), [33_177_117_420])
        with cluster.client() as raw:
            raw.restore("restored", 0, raw.dump("h"))
        self.assertEqual(r.hexpiretime("restored", "a"), [33_177_117_420])

    def test_locks_without_scripts(self):
        r = self.r
        self.assertTrue(r.set("lock", "mine", nx=True, ex=100))
        self.assertIsNone(r.set("lock", "mine", ifeq="yours", ex=100))
        self.assertTrue(r.set("lock", "mine", ifeq="mine", ex=100))
        self.assertEqual(r.digest("lock"), "6bceea5f3c7fe0a6")
        self.assertEqual(r.delex("lock", ifeq="yours"), 0)
        self.assertEqual(r.delex("lock", ifdeq=r.digest("lock")), 1)

    def test_a_limit_of_requests(self):
        counts = [self.r.increx("limit", byint=1, ubound=2, ex=100, enx=True) for _ in range(3)]
        self.assertEqual(counts, [[1, 1], [2, 1], [2, 0]])
        self.assertEqual(self.r.msetex({"{a}1": "x", "{a}2": "y"}, ex=100), 1)

    def test_streams(self):
        r = self.r
        ids = [r.xadd("s", {"n": number}) for number in range(4)]
        r.xgroup_create("s", "g", 0)
        r.xreadgroup("g", "one", {"s": ">"}, count=2)
        self.assertEqual(r.xackdel("s", "g", ids[0]), [1])
        self.assertEqual(r.xdelex("s", ids[1], ids[3], ref_policy="ACKED"), [2, 2])
        claimed = r.xreadgroup("g", "two", {"s": ">"}, count=1, claim_min_idle_time=0)
        self.assertIn(ids[1], str(claimed))
        self.assertEqual(r.xnack("s", "g", "FAIL", ids[1]), 1)

    def test_entries_that_are_given_back_have_no_consumer_and_keep_their_order(self):
        with Holdfast().connect(0) as client:
            for number in 1, 2, 3:
                client(f"XADD s {number} f v")
            client("XGROUP CREATE s g 0")
            client("XREADGROUP GROUP g one STREAMS s >")
            self.assertEqual(client("XNACK s g FATAL IDS 2 3 1"), 2)
            self.assertEqual(client("RESTORE", "s", 0, client("DUMP s").encode("latin-1"), "REPLACE"), "OK")
            self.assertEqual(client("XPENDING s g"), [3, "1-0", "3-0", [["one", "1"]]])
            [[_, claimed]] = client("XREADGROUP GROUP g two CLAIM 1000000 STREAMS s >")
            self.assertEqual([entry[0] for entry in claimed], ["3-0", "1-0"])
            self.assertEqual(client("XPENDING s g - + 1")[0][3], 2**63 - 1)

    def test_limits_over_all_streams(self):
        r, keys = self.r, ["{s}1", "{s}2", "{s}3"]
        for key in keys:
            r.xgroup_create(key, "g", 0, mkstream=True)
            for _ in range(3):
                r.xadd(key, {"f": "v" * 1000})

        def sizes(*words, start="0"):
            with Holdfast().connect(0) as client:
                return [len(entries) for _, entries in client(*words, "STREAMS", *keys, *[start] * 3)]

        self.assertEqual(sizes("XREAD", "COUNT", 2, "MAXCOUNT", 3), [2, 1])
        self.assertEqual(sizes("XREAD", "MAXSIZE", 1), [1])
        self.assertEqual(sizes("XREADGROUP", "GROUP", "g", "c", "MAXSIZE", 4000, start=">"), [3, 1])
        self.assertEqual([r.xpending(key, "g")["pending"] for key in keys], [3, 1, 0])
        self.assertEqual(sizes("XREADGROUP", "GROUP", "g", "c", "MAXCOUNT", 2), [2])

    def test_a_move_waits_until_there_are_enough(self):
        with Holdfast().connect(0) as client:
            client.send("BLMOVEM {l}a {l}b LEFT RIGHT 0 EXACTLY 2 BULK")
            self.r.rpush("{l}a", 1)
            self.assertIsNone(client.read_within(0.2))
            self.r.rpush("{l}a", 2, 3)
            self.assertEqual(client.reply(), ["1", "2"])

    def test_slots_are_ordered_by_their_traffic(self):
        with Holdfast().connect(0, resp3=True) as client:
            self.assertEqual(client("CONFIG SET cluster-slot-stats-enabled yes"), "OK")
            client("SET", "foo", "v" * 1000)
            client("GET foo")
            client("GET bar")
            [[slot, figures]] = client("CLUSTER SLOT-STATS ORDERBY network-bytes-out LIMIT 1")
            client("CONFIG SET cluster-slot-stats-enabled no")
            self.assertGreater(figures.pop("cpu-usec"), 0)
            self.assertEqual((slot, figures), (12182, {"key-count": 1, "network-bytes-in": 1053, "network-bytes-out": 1014}))

    def test_watching_clients_are_shown(self):
        with Holdfast().connect(0) as client:
            client("WATCH {w}1 {w}2")
            self.assertIn(" watch=2 ", client("CLIENT INFO"))
            self.assertIn("watching_clients:1\r\ntotal_watched_keys:2", client("INFO clients"))

    def test_sets(self):
        self.r.sadd("{s}1", 1, 2, 3)
        self.r.sadd("{s}2", 3, 4)
        self.assertEqual(self.r.sdiffcard(2, ["{s}1", "{s}2"]), 2)
        self.assertEqual(self.r.sunioncard(2, ["{s}1", "{s}2"]), 4)

    def is_content(self, folder, *line):
        """Runs a program that checks by itself what it is answered."""
        result = subprocess.run(line, cwd=folder, env=environment(), capture_output=True, timeout=120)
        self.assertEqual(result.returncode, 0, result.stderr.decode())

    @needs_node
    def test_node_redis(self):
        folder = build("newer", "npm", "install", "--no-audit", "--no-fund")
        self.is_content(folder, "node", "main.js")

    @unittest.skipUnless(shutil.which("cargo"), "needs Rust")
    def test_redis_rs(self):
        self.is_content(build("cache", "cargo", "build"), "target/debug/newer")


class Valkey(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        offer("valkey")

    @classmethod
    def tearDownClass(cls):
        offer("7.4")

    def test_it_has_valkeys_commands(self):
        with cluster.client(decode_responses=True) as r:
            r.flushall()
            r.set("a", "x")
            self.assertEqual(r.execute_command("DELIFEQ", "a", "y"), 0)
            self.assertEqual(r.execute_command("DELIFEQ", "a", "x"), 1)
            self.assertEqual(r.delex("a"), 0)

    def test_a_nested_transaction_aborts(self):
        with Holdfast().connect(0) as client:
            for nested in "MULTI", "WATCH a":
                client("MULTI")
                self.assertIn("not allowed inside a transaction", client(nested))
                self.assertIn("EXECABORT", client("EXEC"))

    def test_dumps_are_in_its_format(self):
        with cluster.client() as r:
            r.flushall()
            r.hsetex("h", mapping={"a": 1}, exat=33_177_117_420)
            payload = r.dump("h")
            self.assertEqual((payload[0], payload[-10]), (22, 80))
            r.restore("restored", 0, payload)
            self.assertEqual(r.hexpiretime("restored", "a"), [33_177_117_420])
