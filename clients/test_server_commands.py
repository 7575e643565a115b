"""What applications and operators' scripts ask of the server itself: WAIT, BGSAVE, INFO, CONFIG SET."""

import pathlib
import socket
import unittest

import cluster
from resp import Connection, Holdfast, encode
from test_differences import Servers, until


def info(client, section):
    return dict(line.split(":", 1) for line in client("INFO", section).splitlines() if ":" in line)


class AsRedis(Servers):
    def test_a_pipeline_outlives_its_connection(self):
        def program(server):
            for first in ("ON", "OFF"):
                with server.connect() as sender:
                    sender.socket.sendall(encode("CLIENT", "REPLY", first) + encode("INCR", first) * 1000)
            with server.connect() as reader:
                # Redis stops reading once a reply cannot be written.
                until(lambda: reader("GET OFF") == "1000" and (server.name == "redis" or reader("GET ON") == "1000"))

        self.same(program)

    def test_a_half_closed_client_is_answered_until_it_would_block(self):
        def program(server):
            port = server.port if server.name == "redis" else cluster.plain_port
            with Connection(("127.0.0.1", port), password=cluster.password) as client:
                client.socket.sendall(b"RPUSH q a\r\nBLPOP q 0\r\nBLPOP q 0\r\nSET after 1\r\n")
                client.socket.shutdown(socket.SHUT_WR)
                seen = [client.read(), client.read()]
                self.assertRaises(ConnectionError, client.read)
            with server.connect() as other:
                return [*seen, other("RPUSH q b"), other("LLEN q"), other("GET after")]

        self.assertEqual(self.same(program), [1, ["q", "a"], 1, 1, None])

    def test_commandstats(self):
        def program(server):
            with server.connect(proxy=0) as client:
                client("CONFIG RESETSTAT")
                client("BLPOP q 0.01")
                client("EVAL", "redis.call('set', KEYS[1], 'x') redis.pcall('incr', KEYS[1])", 1, "a")
                client("EVAL_RO", "return redis.call('strlen', KEYS[1])", 1, "a")
                for command in ["MULTI", "GET a", "GET a", "EXEC", "DBSIZE"]:
                    client(command)
                stats = info(client, "commandstats")
            names = ["blpop", "eval", "set", "incr", "strlen", "multi", "get", "exec", "dbsize"]
            return [[field for field in stats["cmdstat_" + name].split(",") if "usec" not in field] for name in names]

        self.same(program)

    def test_a_function_without_writes_runs_under_a_pause(self):
        def program(server):
            library = ("#!lua name=paused\nredis.register_function{function_name='reads',"
                       "callback=function() return 7 end, flags={'no-writes'}}")
            with server.connect() as client:
                client("FUNCTION", "LOAD", library)
                client("CLIENT PAUSE 60000 WRITE")
                try:
                    return client("FCALL reads 0")
                finally:
                    with server.connect() as admin:
                        admin("CLIENT UNPAUSE")
                        admin("FUNCTION DELETE paused")

        self.assertEqual(self.same(program), 7)

    def test_a_backup_script_sees_its_save_end(self):
        def program(server):
            with server.connect() as client:
                client("SET k v")
                before = client("LASTSAVE")
                # Within the same second Redis's LASTSAVE would never change.
                until(lambda: int(client("TIME")[0]) > before)
                seen = [client("LASTSAVE") - before, client("BGSAVE x"), client("BGSAVE")]
                until(lambda: client("LASTSAVE") > before)
                now = info(client, "persistence")
                seen += [now["rdb_bgsave_in_progress"], now["rdb_last_bgsave_status"], int(now["rdb_saves"]) > 0]
                return [*seen, client("SAVE"), client("BGREWRITEAOF")]

        self.same(program)

    def test_settings_of_installation_guides(self):
        def program(server):
            seen = []
            with server.connect() as client:
                for name, value in [("save", "900 1"), ("loglevel", "WARNING"), ("lazyfree-lazy-expire", "YES"),
                                    ("stop-writes-on-bgsave-error", "no"), ("repl-backlog-size", "2MB")]:
                    before = client("CONFIG", "GET", name)[1]
                    seen += [client("CONFIG", "SET", name, value), client("CONFIG", "GET", name)]
                    seen += [client("CONFIG", "SET", name, before)]
            return seen

        self.same(program)


class Replicated(unittest.TestCase):
    def setUp(self):
        self.client = self.enterContext(Holdfast().connect(proxy=0))

    def test_wait_counts_all_replicas(self):
        self.client("MSET a 1 b 2 c 3")
        self.assertEqual([self.client("WAIT 2 9000"), self.client("WAIT 3 100")], [2, 2])

    def test_waitaof_in_both_modes(self):
        with cluster.another():
            for mode, appendfsync in [("aof-everysec", "everysec"), ("aof-always", "always")]:
                with Holdfast().connect() as client:
                    if client("CONFIG GET appendfsync")[1] != appendfsync:
                        cluster.operator("plan", "set", "--persistence", mode)
                    until(lambda: client("CONFIG GET appendfsync")[1] == appendfsync)  # noqa: B023
                    client("MSET a 1 b 2 c 3")
                    self.assertEqual(client("WAITAOF 1 2 9000"), [1, 2])

    def test_every_replica_takes_the_checkpoint(self):
        def files():
            return set(pathlib.Path(cluster.folder).glob("**/checkpoint-*.rdb"))

        before = files()
        self.assertEqual(self.client("SAVE"), "OK")
        until(lambda: len({file.parent for file in files() - before}) == 3 * cluster.SHARDS)

    def test_resident_memory_is_measured(self):
        memory = info(self.client, "memory")
        resident, used = int(memory["used_memory_rss"]), int(memory["used_memory"])
        self.assertGreater(resident, used)
        self.assertAlmostEqual(float(memory["mem_fragmentation_ratio"]), resident / used, delta=0.01)

    def test_keys_whose_deletion_ends_a_wait(self):
        def counts():
            clients = info(self.client, "clients")
            return [int(clients[name]) for name in
                    ["total_blocking_keys", "total_blocking_keys_on_nokey", "clients_in_timeout_table"]]

        self.client("XGROUP CREATE nokey g $ MKSTREAM")
        self.addCleanup(self.client, "DEL nokey")
        with Holdfast().connect() as group, Holdfast().connect() as plain:
            group.send("XREADGROUP GROUP g c BLOCK 0 STREAMS nokey >")
            plain.send("BLPOP nolist 60")
            until(lambda: counts() == [2, 1, 1])
        until(lambda: counts() == [0, 0, 0])

    def test_loglevel_reaches_nodes(self):
        def lines():
            logs = (pathlib.Path(cluster.folder) / "logs").glob("node-*")
            return sum(log.read_text().count("checkpoint taken") for log in logs)

        self.addCleanup(self.client, "CONFIG SET loglevel notice")
        self.client("CONFIG SET loglevel warning")
        before = lines()
        self.client("SAVE")
        self.assertEqual(lines(), before)
        self.client("CONFIG SET loglevel notice")
        self.client("SAVE")
        until(lambda: lines() > before)
