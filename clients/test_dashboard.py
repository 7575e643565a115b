"""The sentinels' HTTP API, and the dashboard in a real browser."""

import json
import os
import pathlib
import re
import shutil
import subprocess
import time
import unittest
import urllib.error
import urllib.request

import cluster
from test_applications import build, needs_node
from test_operations import until

BROWSERS = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")


def dashboards():
    """The addresses of the sentinels' dashboards, the first sentinel's first."""
    text = (pathlib.Path(cluster.folder) / "cluster.toml").read_text()
    return re.findall(r'"(http[^"]+)"', re.search(r"^dashboards = \[(.*?)\]", text, re.M | re.S).group(1))


def create(name, role):
    """An operator's token, once every sentinel has heard of it."""
    token = cluster.operator("operators", "create", name, "--role", role, "--for", "1h")["token"]
    until(lambda: all(call("GET", "me", token, address=address)[0] == 200 for address in dashboards()))
    return token


def call(method, path, token=None, body=None, headers=None, address=None):
    """Status, headers and object of an answer."""
    request = urllib.request.Request(
        f"{address or dashboards()[0]}/api/v1/{path}", method=method,
        data=None if body is None else json.dumps(body).encode(), headers=headers or {})
    if token:
        request.add_header("authorization", f"Bearer {token}")
    try:
        with urllib.request.urlopen(request, timeout=60) as answer:
            text = answer.read()
            return answer.status, answer.headers, json.loads(text) if text else None
    except urllib.error.HTTPError as error:
        return error.code, error.headers, json.loads(error.read() or "null")


class Api(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.tokens = {role: create(f"api-{role}", role)
                      for role in ("viewer", "connector", "dba-operator", "cluster-admin")}

    @classmethod
    def tearDownClass(cls):
        for role in cls.tokens:
            cluster.operator("operators", "delete", f"api-{role}")

    def test_long_names_of_keys_are_weighed_a_few_at_a_time(self):
        client = cluster.client(db=7)
        self.addCleanup(client.flushdb)
        client.mset({f"{number}:{'x' * 60_000}": "v" for number in range(60)})
        cursor, seen = None, 0
        while cursor != "0":
            status, _, answer = call("GET", f"bigkeys?database=7&cursor={cursor or 0}", self.tokens["dba-operator"])
            self.assertEqual(status, 200, answer)
            cursor, seen = answer["cursor"], seen + answer["keys"]
        self.assertEqual(seen, 60)

    def test_each_role_may_do_what_it_is_for(self):
        least = {
            ("GET", "status"): "viewer", ("GET", "slowlog"): "viewer", ("GET", "parameters"): "viewer",
            ("GET", "connection"): "connector", ("GET", "credentials"): "connector",
            ("GET", "users"): "dba-operator", ("DELETE", "slowlog"): "dba-operator",
            ("GET", "bigkeys"): "dba-operator", ("POST", "groups/a"): "dba-operator",
            ("POST", "plan"): "cluster-admin", ("PUT", "nodes/1/duty"): "cluster-admin",
            ("GET", "jobs"): "viewer", ("PATCH", "resharding"): "dba-operator", ("POST", "reshardings"): "cluster-admin",
            # There is no such node: it is refused for that by who may remove nodes.
            ("DELETE", "nodes/999"): "cluster-admin",
        }
        roles = list(self.tokens)
        for (method, path), role in least.items():
            self.assertEqual(call(method, path)[0], 401, path)
            for asker in roles:
                status, _, answer = call(method, path, self.tokens[asker])
                allowed = roles.index(asker) >= roles.index(role)
                self.assertEqual(status != 403, allowed, (method, path, asker, status, answer))

    def test_it_says_what_the_command_line_says(self):
        there = call("GET", "status", self.tokens["viewer"])[2]
        here = cluster.operator("status")
        self.assertEqual([shard["slots"] for shard in there["shards"]],
                         [shard["slots"] for shard in here["shards"]])
        self.assertEqual(there["cluster_id"], here["cluster_id"])
        self.assertEqual(set(there), set(here) | {"time_ms"})

    def test_an_action_is_in_the_history_with_its_author(self):
        token = self.tokens["dba-operator"]
        # Whoever is asked: it goes on to the sentinel that leads.
        for number, address in enumerate(dashboards()):
            status, _, answer = call("POST", "parameters", token, {"slowlog-max-len": str(300 + number)},
                                     address=address)
            self.assertEqual((status, answer), (204, None))
        events = call("GET", "events?last=200", token, address=dashboards()[-1])[2]
        mine = [event for event in events if event["author"] == "api-dba-operator"]
        self.assertGreaterEqual(len(mine), len(dashboards()))
        self.assertIn("slowlog-max-len", mine[-1]["text"])
        cluster.operator("parameters", "set", "slowlog-max-len=128")
        self.assertTrue(cluster.operator("status"))

    def test_a_password_is_changed_while_the_old_one_holds(self):
        import redis

        token = self.tokens["dba-operator"]
        call("PUT", "users/rotating", token, {"rules": "~* +@all"})
        try:
            passwords = [call("POST", "users/rotating/password", token, {"keep_old_hours": hours})[2]["password"]
                         for hours in (0, 1)]
            last = None
            for password in passwords:
                uri = cluster.uri.replace(f"default:{cluster.password}", f"rotating:{password}")
                last = redis.Redis.from_url(uri, **cluster.tls())
                self.eventually(last.ping)
            credentials = call("GET", "credentials", token)[2]
            self.assertEqual([c["valid"] for c in credentials if c["user"] == "rotating"], [True])
            for credential in credentials:
                if credential["user"] == "rotating":
                    call("DELETE", f"credentials/{credential['name']}", token)
            last.ping()
        finally:
            self.assertEqual(call("DELETE", "users/rotating", token)[0], 204)

    def test_an_allow_list_without_the_caller_is_refused(self):
        token = self.tokens["dba-operator"]
        self.addCleanup(cluster.operator, "allow-list", "clear")
        status, _, answer = call("POST", "parameters", token, {"Allow-List": "10.0.0.0/8"})
        self.assertEqual((status, cluster.operator("allow-list", "show")), (428, []))
        self.assertIn("127.0.0.1", answer["error"])
        for networks in ("127.0.0.0/8 ::1", ""):
            self.assertEqual(call("POST", "parameters", token, {"allow-list": networks})[0], 204)

    def eventually(self, check):
        import redis

        deadline = time.monotonic() + 60
        while True:
            try:
                return check()
            except redis.RedisError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.05)

    def test_other_sites_and_nonsense_are_refused(self):
        status, headers, _ = call("POST", "session", body={"token": self.tokens["cluster-admin"]})
        self.assertEqual(status, 200)
        cookie = {"cookie": headers["set-cookie"].split(";")[0]}
        self.assertEqual(call("GET", "me", headers=cookie)[0], 200)
        for origin in ({}, {"origin": "https://evil.example"}, {"origin": "null"}):
            answer = call("DELETE", "slowlog", headers={**cookie, **origin})
            self.assertEqual(answer[0], 403, answer)
        own = {**cookie, "origin": dashboards()[0]}
        self.assertEqual(call("DELETE", "slowlog", headers=own)[0], 204)
        token = self.tokens["cluster-admin"]
        for method, path, body in [("POST", "failovers", {"shard": "one"}), ("POST", "failovers", None),
                                   ("POST", "parameters", {"nosuch": "1"}), ("GET", "events?last=many", None),
                                   ("PUT", "users/a", {"rules": ">secret"}), ("POST", "operators", {"name": "a b", "role": "viewer"}),
                                   ("PUT", "users/a%0Auser%20b", {"rules": "+@all"}),
                                   ("POST", "operators", {"name": "a", "role": "viewer", "hours": 2**63}),
                                   ("DELETE", "operators/api-cluster-admin", None),
                                   ("GET", "bigkeys?database=999", None), ("PUT", "nodes/1/duty", {"duty": "x"}),
                                   ("PUT", "users/holdfast-internal", {"rules": "+@all"})]:
            status, _, answer = call(method, path, token, body)
            self.assertEqual((status, list(answer)), (400, ["error"]), (path, answer))
        self.assertEqual(call("GET", "nosuch", token)[0], 404)


class Jobs(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.enterClassContext(cluster.another())
        cls.token = create("jobs", "cluster-admin")

    def begin(self, method, path, body):
        until(lambda: cluster.operator("status")["condition"] == "healthy")
        status, headers, answer = call(method, path, self.token, body)
        self.assertEqual(status, 202, answer)
        self.assertEqual(headers["location"], f"/api/v1/jobs/{answer['job']}")
        return answer["job"]

    def state(self, job):
        """As another sentinel tells it than the one that took the order."""
        return call("GET", f"jobs/{job}", self.token, address=dashboards()[-1])[2].get("state")

    def metric(self, name):
        configs = [file.read_text() for file in cluster.folder.glob("conf/sentinel-*.toml")]
        addresses = [re.search(r'metrics-listen = "(.*)"', text)[1] for text in configs]
        pages = "".join(urllib.request.urlopen(f"http://{each}/metrics", timeout=60).read().decode() for each in addresses)
        return max(map(float, re.findall(rf"^{re.escape(name)} (\S+)", pages, re.M)))

    def test_a_backup_a_plan_and_a_drain_come_to_their_end(self):
        for order in [("POST", "backups", {}), ("POST", "plan", {"persistence": "aof-always"}),
                      ("PUT", "nodes/1/duty", {"duty": "restarts"})]:
            job = self.begin(*order)
            until(lambda: self.state(job) == "done")
        self.assertEqual(self.metric('holdfast_node_state{node="1",state="restarting"}'), 1)
        self.assertGreater(self.metric("holdfast_backup_restorable_from_timestamp_seconds"), 0)
        self.assertEqual(call("PUT", "nodes/1/duty", self.token, {"duty": "serves"})[0], 200)
        self.assertEqual(call("GET", f"jobs/{job}", self.token)[0], 404)

    def test_reshardings_are_steered_and_remembered(self):
        # In slot 3300, and too much to move at a byte a second.
        cluster.client().mset({f"{{b}}{number}": os.urandom(10_000) for number in range(300)})
        order = {"order": {"move": {"first": 3300, "last": 3300, "to": 2}}, "bytes_per_second": 1}
        first = self.begin("POST", "reshardings", {**order, "nonce": 7})
        self.assertEqual(call("POST", "reshardings", self.token, {**order, "nonce": 7})[2]["job"], first)
        self.assertEqual(call("POST", "reshardings", self.token, order)[0], 409)
        self.assertEqual(self.state(first), "running")
        call("PATCH", "resharding", self.token, {"paused": True})
        self.assertEqual(self.state(first), "paused")
        until(lambda: self.metric('holdfast_slot_moves{phase="paused"}') == 1)
        call("DELETE", "resharding", self.token)
        until(lambda: self.state(first) == "aborted")
        term = self.metric("holdfast_sentinel_term")
        second = self.begin("POST", "reshardings", order)
        call("PATCH", "resharding", self.token, {"bytes_per_second": 0})
        until(lambda: self.state(second) == "done")
        self.assertEqual(self.state(first), "aborted")
        moved, freezes = map(self.metric, ["holdfast_slot_move_bytes_total", 'holdfast_slot_move_frozen_seconds_bucket{le="+Inf"}'])
        # A new leader counts anew.
        if self.metric("holdfast_sentinel_term") == term:
            self.assertTrue(moved > 3_000_000 and freezes > 0, (moved, freezes))


class Dashboard(unittest.TestCase):
    @needs_node
    @unittest.skipUnless(any(map(shutil.which, BROWSERS)), "needs chromium")
    def test_pages_and_actions(self):
        folder = build("dashboard", "npm", "install", "--no-audit", "--no-fund")
        self.enterContext(cluster.another())
        conf = pathlib.Path(cluster.folder) / "conf"
        cluster.client().mset({f"user:{number}": "x" * 100 for number in range(3000)})
        cluster.client().set("<b>large</b>", "x" * 3_000_000)
        # The first one's dashboard is looked at.
        others = [cluster.pid_of_config(conf / f"sentinel-{number}.toml") for number in (2, 3)]
        environment = {
            **os.environ,
            "CHROMIUM": next(filter(None, map(shutil.which, BROWSERS))),
            "DASHBOARD": dashboards()[0],
            "ADMIN": create("browser-admin", "cluster-admin"),
            "VIEWER": create("browser-viewer", "viewer"),
            "SENTINELS": " ".join(map(str, others)),
        }
        done = subprocess.run(["node", "--test", "pages.test.js"], cwd=folder, env=environment,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=900)
        self.assertEqual(done.returncode, 0, done.stdout.decode())


if __name__ == "__main__":
    unittest.main()
