"""The same small programs against redis-server and against Holdfast: what they see must be equal."""

import contextlib
import re
import time
import unittest

import cluster
from resp import Connection, Error, Holdfast, reference

# Fields of INFO that are left out, since nothing measures them.
NOT_MEASURED = re.compile(
    r"allocator_|rss_overhead_|total_system_memory|used_memory_(overhead|startup|dataset|lua|vm_)"
    r"|mem_(replication_backlog|total_replication_buffers|clients_slaves|cluster_links|aof_buffer)"
    r"|.*active_defrag|lazyfree|current_(fork_perc|save_keys_)|rdb_last_load_|aof_rewrites_consecutive"
    r"|.*_repl_(input|output|kbps)|sync_|expired_(stale|time_cap)|expire_cycle_|.*_eviction_exceeded_"
    r"|dump_payload_|reply_buffer_|client_query_buffer_limit_|used_cpu_.*_main_thread|repl_backlog_size")


def until(check, seconds=10):
    """Waits for something to become true; what it was."""
    deadline = time.monotonic() + seconds
    while not (value := check()):
        assert time.monotonic() < deadline, "it does not come true"
        time.sleep(0.002)
    return value


def fields(text):
    """The names in a text of `name:value` lines or `name=value` words."""
    return {word.split(":")[0].split("=")[0] for word in text.split() if ":" in word or "=" in word}


class Servers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.stack = contextlib.ExitStack()
        cls.servers = [cls.stack.enter_context(reference()), Holdfast()]

    @classmethod
    def tearDownClass(cls):
        cls.stack.close()

    def same(self, program):
        """Runs a program on each server; returns what both said."""
        results = []
        for server in self.servers:
            with server.connect() as connection:
                connection("FLUSHALL")
            results.append(program(server))
        self.assertEqual(*results)
        return results[0]

    def same_since_7_2(self, program):
        """The same where Redis 7.0, which Debian has, differs: beside that one only Holdfast is asked."""
        with self.servers[0].connect() as connection:
            is_old = "redis_version:7.0." in connection("INFO server")
        return program(Holdfast()) if is_old else self.same(program)


class Messages(Servers):
    def test_whoever_is_counted_gets_the_message(self):
        def program(server):
            publisher, lost = server.connect(), 0
            kinds = [("SUBSCRIBE", "PUBLISH"), ("PSUBSCRIBE", "PUBLISH"), ("SSUBSCRIBE", "SPUBLISH")]
            for verb, publish in kinds * 30:
                with server.connect() as subscriber:
                    subscriber.send(verb, "c")
                    counted = sum(publisher(publish, "c", each) for each in range(5))
                    self.assertEqual(subscriber.read()[0], verb.lower())
                    counted += publisher(publish, "c", "last")
                    got = 0
                    while got < counted and subscriber.read_within(1):
                        got += 1
                    lost += counted - got
                    subscriber(verb.replace("SUB", "UNSUB"), "c")
                    self.assertEqual(publisher(publish, "c", "to nobody"), 0)
            return lost

        self.assertEqual(self.same(program), 0)

    def test_subscribing_and_publishing_in_one_breath(self):
        def program(server):
            with server.connect(resp3=True) as client:
                client.send("SUBSCRIBE c")
                self.assertEqual(client("PUBLISH c m"), 1)
                return sorted(map(str, client.pushes(2)))

        self.same(program)

    def test_a_subscriber_whose_channel_is_taken_away_is_disconnected(self):
        def program(server):
            admin, joe = server.connect(), server.connect()
            admin("ACL SETUSER joe on >secret ~* resetchannels &news +@all")
            seen = [joe("AUTH joe secret"), joe("SUBSCRIBE news")]
            admin("ACL SETUSER joe resetchannels &other")
            seen.append(joe.is_closed())
            admin("ACL DELUSER joe")
            return seen

        self.same(program)


class Changes(Servers):
    def test_what_is_set_holds_at_once_everywhere(self):
        def program(server):
            here, others = server.connect(0), [server.connect(proxy) for proxy in [0, 1, 1, 1, 1]]
            old = 0
            for turn in range(25):
                wanted = str(100 + turn)
                self.assertEqual(here("CONFIG SET slowlog-max-len " + wanted), "OK")
                old += sum(each("CONFIG GET slowlog-max-len")[1] != wanted for each in [here, *others])
                user = f"user{turn}"
                self.assertEqual(here(f"ACL SETUSER {user} on >secret +@all ~*"), "OK")
                for proxy in [0, 1, 1]:
                    with server.connect(proxy) as new:
                        old += new(f"AUTH {user} secret") != "OK"
                self.assertEqual(here(f"ACL DELUSER {user}"), 1)
            here("CONFIG SET slowlog-max-len 128")
            return old

        self.assertEqual(self.same(program), 0)

    def test_nodes_follow_before_the_answer(self):
        def program(server):
            client, listener, wrong = server.connect(), server.connect(resp3=True), 0
            listener.send("PSUBSCRIBE __keyevent@0__:*")
            listener.pushes(1)
            for turn in range(10):
                client("CONFIG SET notify-keyspace-events KEA")
                client(f"SET k{turn} 1")
                wrong += len(listener.pushes(1)) != 1
                client("CONFIG", "SET", "notify-keyspace-events", "")
                client(f"SET k{turn} 1")
                wrong += len(listener.pushes(1, 0.05)) != 0
                client("CONFIG SET slowlog-log-slower-than 0")
                client("SLOWLOG RESET")
                client(f"GET k{turn}")
                wrong += client("SLOWLOG LEN") == 0
                client("CONFIG SET slowlog-log-slower-than 10000")
            return wrong

        self.assertEqual(self.same(program), 0)


    def test_limits_of_encodings_hold_at_once_on_every_shard(self):
        settings = {"hash-max-listpack-entries": (2, 512), "zset-max-ziplist-value": (3, 64),
                    "stream-node-max-entries": (2, 100), "hll-sparse-max-bytes": (20, 3000)}
        script = "return redis.call('OBJECT', 'ENCODING', KEYS[1])"

        def program(server):
            with server.connect() as client:
                seen = []

                def look():
                    for key in range(6):
                        client(f"HSET h{key} a 1 b 2 c 3")
                        client(f"ZADD z{key} 1 longer")
                        for entry in range(1, 6):
                            client(f"XADD x{key} {entry} f v")
                        client("PFADD", f"p{key}", *range(20))
                        seen.append([client(f"OBJECT ENCODING h{key}"), client("EVAL", script, 1, f"h{key}"),
                                     client(f"OBJECT ENCODING z{key}"), client(f"XTRIM x{key} MAXLEN ~ 1"),
                                     client(f"STRLEN p{key}")])
                    client("FLUSHALL")

                for name, (value, _) in settings.items():
                    seen.append(client(f"CONFIG SET {name} {value}"))
                look()
                for name, (_, value) in settings.items():
                    client(f"CONFIG SET {name} {value}")
                look()
                return seen + [client("CONFIG GET hash-max-ziplist-entries")]

        self.same(program)


class Blocking(Servers):
    def test_clients_are_unblocked_by_order(self):
        def program(server):
            admin, waiter, seen = server.connect(), server.connect(), []
            ident = waiter("CLIENT ID")
            for command in ["BLPOP q 0", "BLMOVE {q}a {q}b LEFT LEFT 0", "BZPOPMIN z 100",
                            "XREAD BLOCK 0 STREAMS s $"]:
                for reason in ["", " TIMEOUT", " ERROR"]:
                    waiter.send(command)
                    until(lambda: admin(f"CLIENT UNBLOCK {ident}{reason}") == 1)
                    seen.append(waiter.reply())
            return seen + [admin(f"CLIENT UNBLOCK {ident}")]

        self.same(program)

    def test_nothing_is_taken_for_a_client_that_has_gone(self):
        def program(server):
            admin, lost = server.connect(proxy=0), 0

            def blocked():
                return int(re.search(r"blocked_clients:(\d+)", admin("INFO clients"))[1])

            others = blocked()
            for turn in range(60):
                with server.connect(proxy=0) as gone:
                    ident = gone("CLIENT ID")
                    gone.send("BLPOP q 0")
                    # It leaves before or after it has begun to wait.
                    if turn % 2:
                        until(lambda: re.search(r" flags=\w*b", admin(f"CLIENT LIST ID {ident}")))
                until(lambda: not admin(f"CLIENT LIST ID {ident}") and blocked() <= others)
                admin("RPUSH q element")
                lost += admin("LPOP q") is None
            return lost

        self.assertEqual(self.same(program), 0)

    def test_a_pause(self):
        def program(server):
            admin, reader = server.connect(), server.connect()
            began = time.monotonic()
            admin("CLIENT PAUSE 400")
            reader("GET a")
            self.assertGreater(time.monotonic() - began, 0.35)
            # The later end holds.
            admin("CLIENT PAUSE 60000 WRITE")
            admin("CLIENT PAUSE 1 WRITE")
            writers = []
            try:
                for command in ["SET b 1", "PUBLISH c m", "PFCOUNT h", "EVAL return{} 0"]:
                    writers.append(server.connect())
                    writers[-1].send(command)
                    self.assertIsNone(writers[-1].read_within(0.1), command)
                seen = [reader("GET b"), reader("EVAL_RO return{} 0")]
            finally:
                admin("CLIENT UNPAUSE")
            return seen + [writer.read() for writer in writers]

        self.same(program)

    def test_nothing_expires_during_a_pause(self):
        def program(server):
            admin, listener, left = server.connect(), server.connect(resp3=True), 100
            admin("CONFIG SET notify-keyspace-events Ex")
            listener.send("PSUBSCRIBE __keyevent@0__:expired")
            listener.pushes(1)
            # A slow machine needs more time.
            while True:
                admin(f"SET k 1 PX {left}")
                admin("CLIENT PAUSE 60000 WRITE")
                if admin("PTTL k") > 0:
                    break
                admin("CLIENT UNPAUSE")
                listener.pushes(1)
                left *= 2
            until(lambda: admin("GET k") is None)
            time.sleep(0.3)
            seen = [admin("DBSIZE"), admin("KEYS *"), listener.pushes(1, 0.01)]
            admin("CLIENT UNPAUSE")
            until(lambda: admin("DBSIZE") == 0)
            admin("CONFIG", "SET", "notify-keyspace-events", "")
            return seen + listener.pushes(1)

        self.same(program)


class Caching(Servers):
    def test_invalidations(self):
        def program(server):
            writer, seen = server.connect(), []

            def told(*commands):
                """What the client is told when k changes after these commands."""
                with server.connect(resp3=True) as client:
                    for command in commands:
                        client(*command) if isinstance(command, list) else client(command)
                    early = client.pushes(1, 0.05)
                    writer("SET k 1")
                    return early or client.pushes(1, 0.2)

            on, off, get = "CLIENT TRACKING ON", "CLIENT TRACKING OFF", "GET k"
            script = "return redis.call('GET', KEYS[1])"
            for commands in [[on, get], [on, get, off], [get, on], [on, get, off, on],
                             [on, get, off, "CLIENT TRACKING ON BCAST PREFIX other"],
                             ["CLIENT TRACKING ON BCAST"], [on, "MULTI", get, "EXEC"],
                             [on, ["EVAL", script, 1, "k"]], [on, ["EVAL_RO", script, 1, "k"]]]:
                seen.append((str(commands), told(*commands)))
            return seen

        self.same(program)

    def test_who_writes_is_told_after_the_reply(self):
        def program(server):
            with server.connect(resp3=True) as client:
                client("CLIENT TRACKING ON")
                client("GET k")
                client.send("SET k 1")
                return [client.read(), client.read()]

        self.same(program)


class Small(Servers):
    def test_transactions_take_what_monitoring_sends(self):
        def program(server):
            with server.connect() as client:
                client("MULTI")
                queued = [client(command) for command in
                          ["INFO server", "SLOWLOG LEN", "SLOWLOG GET 0", "MEMORY STATS", "SET k 1",
                           "MODULE LIST", "CONFIG GET port", "COMMAND COUNT"]]
                reply = client("EXEC")
                return queued, [type(each) for each in reply], reply[4:6]

        self.same(program)

    def test_lists_of_commands(self):
        def program(server):
            with server.connect() as client:
                return [client(*words) for words in [
                    ["MODULE", "LIST"], ["COMMAND", "GETKEYS", "EVAL", "return 1", "0"],
                    ["COMMAND", "GETKEYS", "EVAL", "return 1", "x"], ["COMMAND", "GETKEYS", "PING", "x"],
                    ["COMMAND", "GETKEYS", "ZUNION", "0", "x"], ["COMMAND", "GETKEYS", "MSET", "a", "1"],
                    ["COMMAND", "GETKEYS", "GET"], ["COMMAND", "GETKEYS", "GET", "a", "b"],
                    ["COMMAND", "LIST", "FILTERBY", "PATTERN", "client|*id"],
                ]] + ["config|get" in client("COMMAND LIST")]

        self.same(program)

    def test_picks_are_even(self):
        def program(server):
            with server.connect() as client:
                client("SADD", "s", *range(19), "a")
                client("SADD", "i", *range(20))
                client("HSET", "h", *range(40))
                uneven = []
                for command in ["SRANDMEMBER s", "SRANDMEMBER i", "SRANDMEMBER s 1", "HRANDFIELD h",
                                "HRANDFIELD h 1", "SRANDMEMBER s -1"]:
                    picks = [str(client(command)) for _ in range(3000)]
                    # Of 150 each; five standard deviations are 60.
                    uneven += [(command, each) for each in set(picks)
                               if abs(picks.count(each) - 150) > 65]
                return uneven

        # Redis' own are not, quite.
        self.assertEqual(program(self.servers[1]), [])

    def test_what_operators_read(self):
        def program(server):
            # MONITOR shows what its own proxy is asked.
            admin, watcher, waiter = (server.connect(proxy=0) for _ in range(3))
            watcher("MONITOR")
            admin("EVAL", "return redis.call('SET', KEYS[1], 1)", 1, "k")
            seen = [watcher.read().split("] ")[1], watcher.read().split(" ", 1)[1]]
            for command in ["MULTI", "SET k 1", "EVAL_RO return(redis.call('get',KEYS[1])) 1 k", "EXEC",
                            "MULTI", "SET k 1", "DISCARD", "SELECT 1", "SELECT 0"]:
                admin(command)
            lines = [watcher.read() for _ in range(9)]
            # What a transaction's scripts run stands behind its commands here.
            seen += sorted(line.split("] ")[1] for line in lines[:5])
            seen += [line.split(" ")[1] + line.split("] ")[1] for line in lines[5:]]
            seen.append([word for word in admin("CLIENT LIST ID " + str(admin("CLIENT ID"))).split()
                         if word.startswith(("cmd=", "flags=", "resp="))])
            admin("CONFIG SET slowlog-log-slower-than 0")
            admin("SLOWLOG RESET")
            waiter.send("BLPOP q 0")
            until(lambda: "blocked_clients:1" in admin("INFO clients"))
            seen.append(any(entry[3][0] == "BLPOP" for entry in admin("SLOWLOG GET 100")))
            admin("RPUSH q 1")
            waiter.reply()
            seen.append(any(entry[3][0] == "BLPOP" for entry in admin("SLOWLOG GET 100")))
            waiter("CLIENT SETNAME slow")
            for command in ["SET k 1", "GET k"]:
                waiter(command)
                named = lambda: [each for each in admin("SLOWLOG GET 100")
                                 if " ".join(each[3]) == command and each[4]]
                entry = until(named)[0]
                address = "127.0.0.1:%d" % waiter.socket.getsockname()[1]
                seen.append((command, entry[4] == address, entry[5]))
            admin("CONFIG SET slowlog-log-slower-than 10000")
            admin("SCRIPT FLUSH")
            admin("SCRIPT", "LOAD", "return 1")
            seen.append("number_of_cached_scripts:1\r" in admin("INFO memory"))
            return seen

        self.same(program)

    def test_what_scripts_may_not_do_is_logged(self):
        def program(server):
            admin, joe = server.connect(), server.connect()
            admin("ACL SETUSER joe on >secret ~k +eval +eval_ro +get")
            admin("ACL LOG RESET")
            joe("AUTH joe secret")
            joe("EVAL", "return redis.pcall('SET', KEYS[1], 1)", 1, "k")
            joe("EVAL_RO", "return redis.pcall('GET', 'x' .. KEYS[1])", 1, "k")
            seen = [entry[1:10:2] for entry in admin("ACL LOG")]
            admin("ACL DELUSER joe")
            return sorted(seen)

        self.same(program)

    def test_exporters_find_their_fields(self):
        redis, holdfast = (fields(server.connect()("INFO everything")) for server in self.servers)
        wanted = {name for name in redis if not name.startswith(("cmdstat", "latency_", "errorstat",
                                                                 "gcc", "redis_build", "db"))}
        self.assertEqual({name for name in wanted - holdfast if not NOT_MEASURED.match(name)}, set())
        line = [fields(server.connect()("CLIENT INFO")) for server in self.servers]
        self.assertEqual(line[0] - line[1], set())

    def test_bytes_that_are_no_text(self):
        def program(server):
            admin, joe = server.connect(), server.connect()
            seen = [admin("ACL", "SETUSER", b"j\xf6", "on", b">p\xe4ss", b"~\xff*", "resetchannels", "+get"),
                    joe("AUTH", b"j\xf6", "päss"), joe("AUTH", b"j\xf6", b"p\xe4ss"),
                    joe("GET", b"\xff1"), joe("GET", b"\xfe1").split()[0], joe("SET", b"\xff1", 1).split()[0],
                    "~\xff*" in admin("ACL", "GETUSER", b"j\xf6"),
                    "'\xfe'" in admin("ACL", "DRYRUN", b"j\xf6", "GET", b"\xfe")]
            admin("ACL", "DELUSER", b"j\xf6")
            return seen + [admin(b"\xc4\xff", b"\xe4"), admin("EXPIRE", "k", 1, b"\xe4"),
                           admin("CLIENT", b"\xe4"), admin("EVAL", "return redis.pcall('OBJECT', ARGV[1])",
                                                          0, b"\xe4")]

        self.same(program)

    def test_corners(self):
        def program(server):
            with server.connect() as client:
                script = ["EVAL", "return redis.error_reply('WORD')", 0]
                return [
                    client(*script),
                    client("EVAL", "return {err='WORD'}", 0),
                    client("EVAL", "return redis.pcall('NOSUCH')", 0).split(",")[0],
                    client("SADD {s}a 1"), client("SADD {s}b 1"), client("SMOVE {s}a {s}b 1"),
                    client("EVAL", "return cmsgpack.unpack(string.char(207,255,255,255,255,255,255,"
                           "255,255)) > 0 and 'positive' or 'negative'", 0),
                    # Scripts are told of no later version than clients.
                    client("EVAL", "return redis.REDIS_VERSION", 0)
                    <= [line.split(":")[1] for line in client("INFO server").split("\r\n")
                        if line.startswith("redis_version")][0],
                    client("FUNCTION", "LOAD", "REPLACE", "#!lua name=\"quoted\"\n"
                           "redis.register_function('f', function() return 1 end)"),
                    client("FUNCTION DELETE quoted"),
                    client("EVAL", "#!lua flags=no-writes\nreturn redis.call('PUBLISH', 'c', 'm')", 0),
                    isinstance(client("EVAL_RO", "return redis.call('PUBLISH', 'c', 'm')", 0), Error),
                ]

        self.same(program)


class BeyondTheReference(unittest.TestCase):
    """Where Debian's Redis 7.0, which is no cluster, cannot be the judge."""

    def test_cluster_clients_are_told_the_port_of_their_kind(self):
        plain = Connection((cluster.host, cluster.plain_port), password=cluster.password)
        for client, port in (plain, cluster.plain_port), (Holdfast().connect(0), cluster.port):
            with client:
                self.assertEqual(client("CLUSTER SLOTS")[0][2][1], port)
                self.assertIn(f":{port}@", client("CLUSTER NODES"))
                self.assertIn(port, client("CLUSTER SHARDS")[0][3][0])

    def test_blocking_commands_in_scripts_do_not_wait(self):
        with Holdfast().connect() as client:
            client("DEL jobs")
            client("RPUSH jobs one")
            pop = ["EVAL", "return redis.call('BLPOP', KEYS[1], 0)", 1, "jobs"]
            self.assertEqual([client(*pop), client(*pop)], [["jobs", "one"], None])

    def test_who_publishes_to_itself_hears_it_after_the_reply(self):
        with Holdfast().connect(resp3=True) as client:
            client.send("SUBSCRIBE own")
            client.pushes(1)
            client.send("PUBLISH own m")
            self.assertEqual([client.read(), client.read()], [1, ["message", "own", "m"]])


if __name__ == "__main__":
    unittest.main()
