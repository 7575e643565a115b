"""What operators do while clients work: upgrades, groups, limits."""

import concurrent.futures
import json
import pathlib
import re
import secrets
import socket
import subprocess
import tempfile
import threading
import time
import unittest

import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

import cluster


def until(check):
    deadline = time.monotonic() + 60
    while not (found := check()):
        assert time.monotonic() < deadline, "it never came to be"
        time.sleep(0.05)
    return found


class OwnCluster(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = pathlib.Path(cls.enterClassContext(tempfile.TemporaryDirectory()))
        port = cluster.free_range(cluster.INTERNAL_PORTS, range(12000, 19000, cluster.INTERNAL_PORTS))
        cls.plain_port, log = port + 1, cls.folder / "up.log"
        up = cls.enterClassContext(subprocess.Popen(
            [cluster.binary, "up", "--data-dir", cls.folder, "--no-status", "--sentinels=1", f"--port={port}",
             f"--plain-port={cls.plain_port}", f"--internal-port={port + 2}", "--backup-dir", cls.folder,
             "--persistence=aof-everysec"],
            stdout=cls.enterClassContext(log.open("w")), stderr=subprocess.STDOUT))
        cls.addClassCleanup(up.terminate)
        cls.uri = until(lambda: re.search(r"REDIS_URL=(\S+)\n", log.read_text()))[1]

    def holdfast(self, *words, code=0):
        done = subprocess.run([cluster.binary, *words, "--json", "--cluster", self.folder], capture_output=True, text=True)
        self.assertEqual(done.returncode, code, done.stderr)
        return done.stderr if code else json.loads(done.stdout or "null")

    def client(self):
        """It sends a command again when its connection is closed, as most libraries do."""
        return redis.Redis.from_url(self.uri, ssl_ca_certs=str(self.folder / "tls/ca.crt"), socket_timeout=300,
                                    retry=Retry(ConstantBackoff(0.05), 1200))

    def test_an_upgrade_neither_fails_nor_doubles_a_write(self):
        configs, done = list(self.folder.glob("conf/*.toml")), threading.Event()
        before = set(map(cluster.pid_of_config, configs))

        def count(key):
            client, expected = self.client(), 0
            while not done.is_set():
                expected += 1
                self.assertEqual(client.incr(key), expected)

        with concurrent.futures.ThreadPoolExecutor(5) as pool:
            counters = [pool.submit(count, key) for key in "abcd"]
            blocked = pool.submit(self.client().blpop, "nothing", 240)
            try:
                restarted = self.holdfast("upgrade")["restarted"]
            finally:
                done.set()
            for counter in counters:
                counter.result()
            self.assertIsNone(blocked.result(30))
        self.assertEqual(restarted, ["sentinel-1", "node-1", "node-2", "node-3", "proxy-1"])
        self.assertFalse(before & set(map(cluster.pid_of_config, configs)))
        self.assertIn("stopped at sentinel-1", self.holdfast("upgrade", "--restart", "false", code=1))

    def test_tls_is_forced_and_the_plain_port_opened_again(self):
        def greeting():
            with socket.create_connection(("127.0.0.1", self.plain_port), 60) as plain:
                plain.sendall(b"PING\r\n")
                return plain.recv(100)

        with socket.create_connection(("127.0.0.1", self.plain_port), 60) as early:
            early.sendall(f"AUTH {re.search(':([^:]+)@', self.uri)[1]}\r\n".encode())
            self.assertEqual(early.recv(100), b"+OK\r\n")
            self.holdfast("parameters", "set", "force-tls=yes")
            self.assertEqual(early.recv(100), b"")
        until(lambda: b"TLS is required" in greeting())
        self.assertTrue(self.client().ping())
        self.holdfast("parameters", "set", "force-tls=no")
        until(lambda: b"NOAUTH" in greeting())

    def test_members_follow_their_group_until_they_leave(self):
        def keys():
            return {user["name"]: re.findall(r"~\S+", user["rules"]) for user in self.holdfast("users", "list")}

        self.holdfast("groups", "set", "shops", "~a:* +@read")
        self.holdfast("groups", "add", "shops", "stays", "removed", "deleted", "own")
        self.holdfast("groups", "remove", "shops", "removed")
        self.holdfast("users", "delete", "deleted")
        self.holdfast("users", "set", "own", "~own +get")
        self.holdfast("auth", "rotate", "--user", "stays")
        self.assertEqual(self.holdfast("groups", "set", "shops", "~b:* +@read")[0]["users"], ["stays"])
        for words, reason in [(["delete", "shops"], "still in"), (["add", "nosuch", "a"], "no group"),
                              (["set", "shops", "nopass"], "not a permission"),
                              (["add", "shops", "a", "holdfast-internal"], "cluster's own")]:
            self.assertIn(reason, self.holdfast("groups", *words, code=1))
        self.assertEqual(keys(), {"default": ["~*"], "stays": ["~b:*"], "removed": [], "own": ["~own"]})

    def test_no_password_is_in_the_sentinels_folder(self):
        first, chosen = re.search(":([^:]+)@", self.uri)[1], secrets.token_hex()
        self.holdfast("users", "set", "visible-name", "+ping")
        self.addCleanup(self.holdfast, "users", "delete", "visible-name")
        rotated = self.holdfast("auth", "rotate", "--user", "visible-name")["password"]
        client = self.client()
        for password in (chosen, first):
            client.config_set("RequirePass", password)
            self.assertIn(password, self.holdfast("connection")["uris"][0])
        stored = b"".join(file.read_bytes() for file in self.folder.glob("**/sentinel-1/log/*.raftlog"))
        self.assertEqual([text for text in ("visible-name", first, chosen, rotated) if text.encode() in stored],
                         ["visible-name"])

    def test_no_password_is_taken_that_is_about_to_expire(self):
        self.holdfast("users", "set", "fickle", "+ping")
        self.addCleanup(self.holdfast, "users", "delete", "fickle")
        rotate = ["auth", "rotate", "--user", "fickle", "--password-command"]
        self.holdfast(*rotate, "echo one")
        self.holdfast(*rotate, "echo two")
        self.assertIn("would end with the credential", self.holdfast(*rotate, "echo one", code=1))

    def test_a_script_that_was_put_off_is_once_in_the_slow_log(self):
        client = self.client()
        client.config_set("slowlog-log-slower-than", 0)
        self.addCleanup(client.config_set, "slowlog-log-slower-than", 10000)
        client.eval("for i = 1, 3000000 do end", 0)
        self.assertEqual(sum(b"3000000" in entry["command"] for entry in client.slowlog_get(128)), 1)

    def test_proxies_are_reached_via_another_address(self):
        self.holdfast("slowlog", "get", "--via", f"localhost:{self.plain_port - 1}")
        self.assertIn("127.0.0.1:1", self.holdfast("slowlog", "get", "--via", "127.0.0.1:1", code=1))
