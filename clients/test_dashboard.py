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
from test_applications import build

BROWSERS = ("chromium", "chromium-browser", "google-chrome", "google-chrome-stable")


def dashboards():
    """The addresses of the sentinels' dashboards, the first sentinel's first."""
    text = (pathlib.Path(cluster.folder) / "cluster.toml").read_text()
    return re.findall(r'"(http[^"]+)"', re.search(r"^dashboards = \[(.*?)\]", text, re.M | re.S).group(1))


def create(name, role):
    """An operator's token."""
    return cluster.operator("operators", "create", name, "--role", role, "--for", "1h")["token"]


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

    def test_each_role_may_do_what_it_is_for(self):
        least = {
            ("GET", "status"): "viewer", ("GET", "slowlog"): "viewer", ("GET", "parameters"): "viewer",
            ("GET", "connection"): "connector", ("GET", "credentials"): "connector",
            ("GET", "users"): "dba-operator", ("DELETE", "slowlog"): "dba-operator",
            ("GET", "bigkeys"): "dba-operator", ("POST", "groups/a"): "dba-operator",
            ("POST", "plan"): "cluster-admin", ("PUT", "nodes/1/duty"): "cluster-admin",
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
        events = call("GET", "events?last=20", token)[2]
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


class Dashboard(unittest.TestCase):
    @unittest.skipUnless(shutil.which("npm"), "needs Node.js and npm")
    @unittest.skipUnless(any(map(shutil.which, BROWSERS)), "needs chromium")
    def test_pages_and_actions(self):
        folder = build("dashboard", "npm", "install", "--no-audit", "--no-fund")
        conf = pathlib.Path(cluster.folder) / "conf"
        cluster.client().flushall()
        cluster.client().set("<b>large</b>", "x" * 3_000_000)
        self.addCleanup(cluster.client().delete, "<b>large</b>")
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
        try:
            done = subprocess.run(["node", "--test", "pages.test.js"], cwd=folder, env=environment,
                                  stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=900)
        finally:
            for name in ("browser-admin", "browser-viewer"):
                cluster.operator("operators", "delete", name)
        self.assertEqual(done.returncode, 0, done.stdout.decode())


if __name__ == "__main__":
    unittest.main()
