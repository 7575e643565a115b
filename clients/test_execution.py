"""What follows from the primary executing first: scripts, transactions and WATCH, beside a real Redis."""

import contextlib
import time
import unittest

import cluster
from resp import Holdfast
from test_differences import Servers, until

ENDLESS = "redis.call('set', KEYS[1], 'after') while true do end"


class LikeRedis(Servers):
    def test_a_script_runs_to_its_end(self):
        def program(server):
            with server.connect() as c:
                c("EVAL", "for i = 1, 1e6, 5 do redis.call('rpush', KEYS[1], i, i+1, i+2, i+3, i+4) end", 1, "q")
                return c("EVAL", "for i = 1, 500 do redis.call('lrem', KEYS[1], 1, i) end", 1, "q"), c("LLEN", "q")

        self.assertEqual(self.same(program), (None, 999_500))

    def test_publish_and_pubsub_in_transactions_and_scripts(self):
        def program(server):
            with server.connect() as listener, server.connect() as c:
                listener("SUBSCRIBE", "news")
                c("MULTI"), c("PUBLISH", "news", "one")
                counts = [c("EXEC"), c("EVAL", "return redis.call('publish', 'news', 'two')", 0)]
                counts.append(c("EVAL", "return redis.call('pubsub', 'numsub', 'news')[2]", 0))
                return counts, [listener.read()[-1] for _ in range(2)]

        self.assertEqual(self.same(program)[0], [[1], 1, 1])

    def test_scripts_can_ask_about_their_server(self):
        scripts = [
            "return redis.call('info', 'replication'):match('role:%a+')",
            ("for _, entry in ipairs(redis.call('slowlog', 'get', -1)) do"
             " if entry[4][1] == 'STRLEN' then return {#entry, entry[4]} end end"),
            "return {redis.call('slowlog', 'len') > 0, #redis.call('slowlog', 'get', 1)}",
            "return {redis.pcall('slowlog', 'get', -2).err, redis.pcall('slowlog', 'get', 1, 2).err}",
            "return {redis.call('slowlog', 'reset'), redis.call('slowlog', 'len'), redis.call('slowlog', 'get')}",
            ("redis.setresp(3) local stats = redis.call('memory', 'stats').map"
             " return {stats['keys.count'], stats['total.allocated'] > 0}"),
            "return type(redis.call('memory', 'malloc-stats')) .. type(redis.call('memory', 'doctor'))",
        ]

        def program(server):
            with server.connect() as c:
                c("CONFIG SET slowlog-log-slower-than 0"), c("SET k v"), c("STRLEN k")
                c("CONFIG SET slowlog-log-slower-than 10000")
                return [c("EVAL", script, 1, "k") for script in scripts]

        seen = self.same(program)
        self.assertEqual([seen[1], seen[4], seen[5]], [[6, ["STRLEN", "k"]], ["OK", 0, []], [1, 1]])

    def test_libraries_and_interpreters_keep_their_state(self):
        code = "#!lua name=count\nlocal n = 0 redis.register_function('count', function() n = n + 1 return n end)"

        def program(server):
            with server.connect() as c:
                c("FUNCTION", "LOAD", "REPLACE", code)
                seen = [c("FCALL", "count", 1, "k") for _ in range(3)]
                c("FUNCTION", "DELETE", "count")
                c("EVAL", "math.randomseed(7)", 1, "k")
                return seen + [c("EVAL", "return math.random(1e9)", 1, "k") for _ in range(2)]

        self.assertEqual(self.same(program)[:3], [1, 2, 3])

    def test_a_read_only_function_runs_once_though_it_meets_a_key_as_it_expires(self):
        code = ("#!lua name=once\nlocal n = 0 redis.register_function{function_name='once', flags={'no-writes'},"
                " callback=function(keys) n = n + 1 return {n, redis.call('exists', keys[1])} end}")

        def program(server):
            with server.connect() as c:
                c("FUNCTION", "LOAD", "REPLACE", code)
                counts = []

                def has_expired():
                    count, exists = c("FCALL_RO", "once", 1, "k")
                    counts.append(count)
                    return not exists

                for _ in range(20):
                    c("SET", "k", 1, "PX", 10)
                    until(has_expired)
                c("FUNCTION", "DELETE", "once")
                return [count for count in range(1, counts[-1]) if count not in counts]

        self.assertEqual(self.same(program), [])

    def test_min_replicas_to_write_holds_for_scripts(self):
        def program(server):
            with server.connect() as c:
                self.assertEqual([c("SET", "k", 1), c("CONFIG SET min-replicas-to-write 5")], ["OK", "OK"])
                try:
                    until(lambda: c("SET", "k", 1) != "OK")
                    return [c("EVAL", script, 1, "k")[:10] for script in [
                        "return redis.call('incr', KEYS[1])", "#!lua\nreturn 1", "return redis.call('get', KEYS[1])"]]
                finally:
                    c("CONFIG SET min-replicas-to-write 0")
                    until(lambda: c("FLUSHALL") == "OK")

        self.assertEqual(self.same(program), ["NOREPLICAS", "NOREPLICAS", "1"])

    def test_a_slow_transaction_is_executed_whole(self):
        spin = "for i = 1, ARGV[1] do end"

        def program(server):
            with server.connect() as c:
                c.socket.settimeout(120)
                began = time.monotonic()
                c("EVAL", spin, 1, "{k}", 20_000_000)
                steps_per_second = int(20_000_000 / (time.monotonic() - began))
                c("RPUSH", "{k}list", "a", "b"), c("SETRANGE", "{k}long", 4 << 20, "x"), c("MULTI")
                # Some six seconds, in which it copies 1.2 GB without ever holding more than two values.
                for _ in range(6):
                    c("EVAL", spin, 1, "{k}", steps_per_second), c("LRANGE", "{k}list", 0, -1), c("INCR", "{k}n")
                    for _ in range(50):
                        c("COPY", "{k}long", "{k}copy", "REPLACE")
                return c("EXEC")

        expected = [reply for n in range(1, 7) for reply in [None, ["a", "b"], n] + [1] * 50]
        self.assertEqual(self.same(program), expected)

    def test_watch_ignores_other_keys(self):
        def program(server):
            with contextlib.ExitStack() as stack:
                writer, *watchers = [stack.enter_context(server.connect()) for _ in range(21)]
                for number, watcher in enumerate(watchers):
                    watcher("WATCH", f"{{k}}watched{number}")
                writer("EVAL", "for i = 1, 50000 do redis.call('set', KEYS[1] .. i, 1) end", 1, "{k}")
                writer("FLUSHDB")
                writer("SET", "{k}watched0", 1)
                return [(watcher("MULTI"), watcher("INCR", "{k}n"), watcher("EXEC"))[2] for watcher in watchers]

        self.assertEqual(self.same(program), [None] + [[number] for number in range(1, 20)])


class Pushes(Servers):
    def test_tracking_remembers_what_scripts_and_transactions_read(self):
        reads = [[("EVAL", "return redis.call('get', KEYS[1])", 1, "k")], [("MULTI",), ("GET", "k"), ("EXEC",)]]

        def program(server):
            seen = []
            for read in reads:
                with server.connect(resp3=True) as reader, server.connect() as writer:
                    reader("CLIENT", "TRACKING", "ON")
                    for command in [*read, ("PING",)]:
                        reader.send(*command)
                        seen.append(reader.read())
                    writer("SET", "k", "changed")
                    seen.append(reader.read())
            return seen

        self.assertEqual(self.same(program)[1:3], ["PONG", ["invalidate", ["k"]]])

    def test_tracking_goes_by_what_a_read_only_script_reads_not_by_what_it_declares(self):
        script = "return redis.call('get', '{k}read')"
        library = ("#!lua name=reader\nredis.register_function{function_name='reader', flags={'no-writes'},"
                   f" callback=function() {script} end}}")

        def program(server):
            seen = []
            with server.connect() as writer:
                writer("FUNCTION", "LOAD", "REPLACE", library)
                sha = writer("SCRIPT", "LOAD", script)
                for call in [("EVAL_RO", script), ("EVALSHA_RO", sha), ("FCALL_RO", "reader")]:
                    with server.connect(resp3=True) as reader:
                        reader("CLIENT", "TRACKING", "ON"), reader(*call, 1, "{k}declared")
                        writer("SET", "{k}declared", 1), writer("SET", "{k}read", 1)
                        seen.append(reader.pushes(1))
                writer("FUNCTION", "DELETE", "reader")
            return seen

        self.assertEqual(self.same_since_7_2(program), [[["invalidate", ["{k}read"]]]] * 3)

    def test_what_is_read_last_stays_tracked(self):
        cases = [("NOLOOP", ("EVAL", "redis.call('del', KEYS[1]) return redis.call('exists', KEYS[1])", 1, "s")),
                 ("OPTOUT", ("XREAD", "BLOCK", 100, "STREAMS", "s", 0))]
        for option, read in cases:
            with Holdfast().connect(resp3=True) as reader, Holdfast().connect() as writer:
                writer("XADD", "s", "*", "f", "v")
                reader("CLIENT", "TRACKING", "ON", option), reader(*read)
                writer("XADD", "s", "*", "f", "v")
                self.assertEqual(reader.pushes(1), [["invalidate", ["s"]]], option)

    def test_no_message_overtakes_the_confirmation_behind_a_script(self):
        with Holdfast().connect() as c, Holdfast().connect() as other:
            script = "while ARGV[1] do end"
            # A proxy sends nothing behind a script until that has kept to its shard a number of times.
            for _ in range(100):
                c("EVAL", script, 1, "{a}")
            c.send("EVAL", script, 1, "{a}", "endless"), c.send("SUBSCRIBE", "{b}")
            try:
                until(lambda: other("PUBLISH", "{b}", "first") == 1)
                other("PUBLISH", "{b}", "second")
            finally:
                until(lambda: other("SCRIPT", "KILL") == "OK")
            self.assertEqual([c.read()[:3], c.read()[0], c.read()[0]], ["ERR", "subscribe", "message"])

    def test_a_key_that_is_read_and_then_written_is_invalidated(self):
        with Holdfast().connect(resp3=True) as c:
            c("CLIENT", "TRACKING", "ON")
            c.send("EVAL", "redis.call('get', KEYS[1]) return redis.call('append', KEYS[1], '')", 1, "empty")
            self.assertEqual([c.read(), c.read()], [0, ["invalidate", ["empty"]]])

    def test_who_publishes_to_itself_hears_it_after_the_reply(self):
        def program(server):
            with server.connect(resp3=True) as c:
                c.send("SUBSCRIBE", "own"), c.read()
                c.send("EVAL", "return redis.call('publish', 'own', 'one')", 0)
                seen = [c.read(), c.read()]
                c("MULTI"), c("PUBLISH", "own", "two"), c.send("EXEC")
                return seen + [c.read(), c.read()]

        self.assertEqual(self.same_since_7_2(program), [1, ["message", "own", "one"], [1], ["message", "own", "two"]])


class Libraries(Servers):
    def test_variables_start_anew_on_each_primary(self):
        code = "#!lua name=anew\nlocal n = 0 redis.register_function('anew', function() n = n + 1 return n end)"
        with Holdfast().connect() as c:
            c("FUNCTION", "LOAD", "REPLACE", code)
            # With three replicas, one of them leads twice.
            for _ in range(4):
                self.assertEqual(c("FCALL", "anew", 0), 1)
                cluster.operator("failover", "1")
            c("FUNCTION", "DELETE", "anew")


class LongScripts(Servers):
    def test_others_are_told_busy_and_can_kill_a_script(self):
        def program(server):
            with server.connect() as runner, server.connect() as reader, server.connect() as writer:
                writer("SET", "k", "before")
                runner.send("EVAL", "while true do end", 1, "k")
                runner.send("APPEND", "k", ", behind")
                read = until(lambda: (reply := reader("GET", "k")) != "before" and reply, seconds=20)
                seen = [read, writer("SET", "k", "refused"), writer("SCRIPT", "KILL")]
                return seen + [runner.read()[:42], runner.read(), reader("GET", "k")]

        self.assertTrue(self.same(program)[0].startswith("BUSY"))

    def test_function_stats_shows_the_function_that_keeps_a_shard_busy(self):
        code = "#!lua name=spin\nredis.register_function('spin', function() while true do end end)"

        def program(server):
            with server.connect() as runner, server.connect(resp3=True) as c:
                c("FUNCTION", "FLUSH"), c("FUNCTION", "LOAD", code)
                # The slot of this key is not on the first shard.
                runner.send("FCALL", "spin", 1, "foo", "argument")
                stats = until(lambda: (reply := c("FUNCTION", "STATS"))["running_script"] and reply, seconds=20)
                self.assertGreaterEqual(stats["running_script"].pop("duration_ms"), 5000)
                seen = [stats, c("FUNCTION", "KILL"), runner.read()[:25], c("FUNCTION", "STATS")]
                c("FUNCTION", "FLUSH")
                return seen

        self.assertEqual(self.same(program)[0]["running_script"]["command"], ["FCALL", "spin", "1", "foo", "argument"])

    def test_a_script_that_is_killed_after_it_has_written_leaves_nothing(self):
        server = Holdfast()
        with server.connect() as runner, server.connect() as c:
            c("SET", "k", "before")
            runner.send("EVAL", ENDLESS, 1, "k")
            until(lambda: c("SCRIPT", "KILL") == "OK")
            self.assertIn("Nothing that its request wrote is kept", runner.read())
            self.assertEqual([c("GET", "k"), c("APPEND", "k", "!")], ["before", 7])
        until(lambda: cluster.operator("status")["condition"] == "healthy", seconds=30)


if __name__ == "__main__":
    unittest.main()
