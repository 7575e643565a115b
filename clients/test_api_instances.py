"""Instances in the sentinels' HTTP API, and operators who are limited to some."""

import json
import unittest
import urllib.parse
import urllib.request

import cluster
import redis
from test_dashboard import call, create, dashboards
from test_operations import until

READS = ["status", "events", "figures", "slots", "keyslot?key=a", "slowlog", "parameters", "backups", "backups/schedule",
         "jobs", "jobs/plan", "connection", "credentials", "users", "groups", "bigkeys"]
CHANGES = [("POST", "failovers"), ("POST", "restarts"), ("POST", "backups"), ("DELETE", "backups/a"), ("GET", "backups/a/rdb"),
           ("POST", "log-searches"), ("PATCH", "resharding"), ("DELETE", "resharding"), ("POST", "reshardings"),
           ("POST", "parameters"), ("DELETE", "slowlog"), ("PUT", "users/a"), ("DELETE", "users/a"),
           ("POST", "users/a/password"), ("POST", "groups/a"), ("DELETE", "groups/a"), ("POST", "credentials"),
           ("DELETE", "credentials/a"), ("POST", "plan")]
OF_THE_INSTALLATION = [("GET", "operators"), ("POST", "operators"), ("DELETE", "operators/admin"), ("DELETE", "nodes/1"),
                       ("PUT", "nodes/1/duty"), ("POST", "instances"), ("DELETE", "instances/shop?force=1")]


def of(instance, path):
    return f"{path}{'&' if '?' in path else '?'}instance={instance}"


def client(uri):
    return redis.Redis.from_url(uri, **cluster.tls(), socket_timeout=cluster.ANSWER_SECONDS)


class Instances(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.enterClassContext(cluster.another())
        cls.admin = create("admin", "cluster-admin")
        cls.ask("POST", "parameters", {"maxmemory": "64mb"})
        cls.uris = {"default": cluster.uri, "shop": cls.new("shop")["uris"][0], "blog": cls.new("blog")["uris"][0]}

    @classmethod
    def ask(cls, method, path, body=None, token=None):
        status, _, answer = call(method, path, token or cls.admin, body)
        assert status < 300, (method, path, status, answer)
        return answer

    @classmethod
    def new(cls, name, **more):
        made = cls.ask("POST", "instances", {"name": name, "memory": "16mb", **more})
        until(lambda: cls.ask("GET", of(name, "status"))["condition"] == "healthy")
        return made

    def temporary(self, name, **more):
        self.addCleanup(call, "DELETE", f"instances/{name}?force=1&backup=0", self.admin)
        return self.new(name, **more)

    def limited(self, name, *instances):
        token = self.ask("POST", "operators", {"name": name, "role": "cluster-admin", "instances": instances})["token"]
        until(lambda: all(call("GET", "me", token, address=address)[0] == 200 for address in dashboards()))
        return token

    def refused(self, code, reason, method, path, body=None, token=None):
        status, _, answer = call(method, path, token or self.admin, body)
        self.assertEqual(status, code, (method, path, answer))
        self.assertIn(reason, answer["error"])

    def names(self, token=None):
        return [each["name"] for each in self.ask("GET", "instances", token=token)["instances"]]

    def end_of(self, answer):
        until(lambda: self.ask("GET", f"jobs/{answer['job']}")["state"] != "running")
        return self.ask("GET", f"jobs/{answer['job']}")

    def largest_keys(self, name):
        steps = [self.ask("GET", of(name, "bigkeys"))]
        while steps[-1]["cursor"] != "0":
            steps.append(self.ask("GET", of(name, f"bigkeys?cursor={steps[-1]['cursor']}")))
        return steps

    def back_up(self, name):
        status, headers, answer = call("POST", of(name, "backups"), self.admin, {})
        self.assertEqual(status, 202, answer)
        until(lambda: self.ask("GET", headers["location"].removeprefix("/api/v1/"))["state"] == "done")
        return answer["id"]

    def test_nothing_of_one_instance_is_in_the_answers_about_another(self):
        for name, uri in self.uris.items():
            mark = f"mark-of-{name}"
            self.ask("POST", of(name, "parameters"), {"slowlog-log-slower-than": "0", "sentinel-names": mark})
            self.ask("PUT", of(name, f"users/{mark}"), {"rules": "~* +@all"})
            self.ask("POST", of(name, f"groups/{mark}"), {"rules": "~* +@read"})
            credential = self.ask("POST", of(name, "credentials"), {"name": mark})
            login = mark if name == "default" else f"{name}.{mark}"
            self.assertEqual(urllib.parse.urlsplit(credential["uris"][0]).username, login)
            until(lambda uri=uri, mark=mark: client(uri).set(mark, 1) and client(uri).slowlog_len())
            client(uri).set(mark, 1)
        for name, uri in self.uris.items():
            answers = {path: json.dumps(self.ask("GET", of(name, path))) for path in READS}
            answers["bigkeys"] = json.dumps(self.largest_keys(name))
            for path in ("events", "slowlog", "parameters", "credentials", "users", "groups", "bigkeys"):
                self.assertIn(f"mark-of-{name}", answers[path], path)
            self.assertIn(uri, answers["connection"])
            for other in self.uris.keys() - {name}:
                for secret in (f"mark-of-{other}", urllib.parse.urlsplit(self.uris[other]).password):
                    self.assertEqual([path for path, text in answers.items() if secret in text], [], (name, secret))
        self.assertEqual(self.ask("GET", "users"), self.ask("GET", of("default", "users")))

    def test_backups_their_jobs_and_events_are_of_one_instance(self):
        client(self.temporary("till")["uris"][0]).set("key-of-till", 1)
        backup = self.back_up("till")
        self.assertEqual([(each["id"], each["state"]) for each in self.ask("GET", of("till", "backups"))], [(backup, "complete")])
        download = urllib.request.Request(f"{dashboards()[0]}/api/v1/{of('till', f'backups/{backup}/rdb')}",
                                          headers={"authorization": f"Bearer {self.admin}"})
        with urllib.request.urlopen(download, timeout=60) as file:
            self.assertIn(b"key-of-till", file.read())
        until(lambda: any(event["kind"] == "backup-downloaded" for event in self.ask("GET", of("till", "events"))))
        for other in ("default", "shop"):
            for path in ("backups", "jobs", "events"):
                self.assertNotIn(backup, json.dumps(self.ask("GET", of(other, path))), (other, path))
            self.refused(404, backup, "GET", of(other, f"backups/{backup}/rdb"))
            self.refused(404, backup, "DELETE", of(other, f"backups/{backup}?force=1"))

    def test_figures_are_of_one_instance(self):
        busy = client(self.temporary("busy")["uris"][0])
        self.temporary("idle")
        busy.set("large", "x" * 4_000_000)

        def figures(name, figure):
            return [point[figure] or 0 for point in self.ask("GET", of(name, "figures"))["points"]]

        until(lambda: busy.ping() and any(figures("busy", "commands")) and max(figures("busy", "memory")) > 4_000_000)
        self.assertEqual(set(figures("idle", "commands") + figures("idle", "clients")), {0})
        self.assertLess(max(figures("idle", "memory") + figures("default", "memory")), 4_000_000)

    def test_a_repeated_creation_gives_the_same_instance(self):
        free = self.ask("GET", "instances")["free_bytes"]
        made = self.temporary("twice", nonce=7, plan="premium")
        order = {"name": "twice", "memory": "16mb", "nonce": 7}
        for address in dashboards():
            self.assertEqual(call("POST", "instances", self.admin, order, address=address)[2], made)
        self.refused(409, "twice", "POST", "instances", {**order, "nonce": 8})
        self.assertEqual(self.ask("GET", "instances")["free_bytes"], free - (16 << 20))
        self.ask("DELETE", "instances/twice?force=1&backup=0")
        self.assertNotEqual(self.ask("POST", "instances", order)["id"], made["id"])
        self.refused(404, "another one", "DELETE", f"instances/twice?force=1&id={made['id']}")

    def test_slips_are_refused_with_what_would_work(self):
        before = self.names()
        for slip, reason in [({"name": "Shop 2"}, "lower-case"), ({"name": "default"}, "another name"), ({"memory": "8"}, "8gb"),
                             ({"memory": "900tb"}, "free"), ({"plan": "gold"}, "hobbyist"), ({"replicas": 5}, "5 nodes"),
                             ({"shards": 1000}, "up to"), ({"size": "1gb"}, "memory")]:
            self.refused(400, reason, "POST", "instances", {"name": "new", "memory": "16mb", **slip})
        self.refused(403, "cluster-admin", "POST", "instances", {"name": "new"}, create("dba", "dba-operator"))
        self.refused(400, "FLUSHALL", "DELETE", "instances/default?force=1")
        self.refused(404, "no instance", "DELETE", "instances/nosuch?force=1")
        self.refused(400, "no instance", "POST", "operators", {"name": "a", "role": "viewer", "instances": ["nosuch"]})
        for name in ("nosuch", "", "*", "%0A"):
            self.refused(404, "no instance", "GET", of(name, "status"))
        self.assertEqual(self.names(), before)

    def test_a_deletion_is_confirmed_and_takes_a_last_backup(self):
        client(self.temporary("old")["uris"][0]).set("kept", "until the end")
        self.refused(428, "after a last backup", "DELETE", "instances/old")
        self.assertIn("old", self.names())
        deleted = self.ask("DELETE", "instances/old?force=1")
        self.assertEqual(self.end_of(deleted)["state"], "done")
        self.refused(404, "no instance", "GET", of("old", "status"))
        self.assertIsNotNone(self.ask("GET", "instances")["deleted"][0]["last_backup"])
        again = self.ask("POST", "instances", {"name": "old", "from": deleted["id"]})
        self.assertEqual(self.end_of(again)["state"], "done")
        self.assertEqual(client(again["uris"][0]).get("kept"), b"until the end")

    def test_a_clone_that_cannot_be_filled_ends_as_a_failed_job(self):
        status, _, answer = call("POST", "instances", self.admin, {"name": "copy", "from": "shop", "backup": "nosuch"})
        self.assertIn("has no backup nosuch", answer["error"] if status == 409 else self.end_of(answer)["text"])
        self.assertNotIn("copy", self.names())
        self.refused(400, "no instance", "POST", "instances", {"name": "copy", "from": "nosuch"})
        self.refused(400, "not both", "POST", "instances", {"name": "copy", "from": "shop", "at_ms": 1, "before": "1:2:3"})

    def test_a_limited_operator_has_its_instances_and_nothing_else(self):
        token = self.limited("team-shop", "shop")
        self.assertEqual(self.names(token), ["shop"])
        self.assertEqual([each["name"] for each in self.ask("GET", "me", token=token)["instances"]], ["shop"])
        for path in READS:
            self.assertNotIn("blog", json.dumps(self.ask("GET", of("shop", path), token=token)), path)
        self.ask("POST", of("shop", "parameters"), {"timeout": "600"}, token)
        for method, path in [("GET", path) for path in READS] + CHANGES:
            for address in (path, of("default", path), of("blog", path), of("nosuch", path), of("*", path)):
                self.refused(403, "limited", method, address, token=token)
        for method, path in OF_THE_INSTALLATION:
            self.refused(403, "limited", method, of("shop", path), token=token)
        for other in ("default", "blog"):
            shard = self.ask("GET", of(other, "status"))["shards"][0]
            for path in ("failovers", "restarts"):
                self.refused(404, "no shard", "POST", of("shop", path), {"shard": shard["id"], "node": shard["primary_node"]}, token)
        listed = {each["name"]: each.get("instances") for each in self.ask("GET", "operators")}
        self.assertEqual((listed["team-shop"], listed["admin"]), (["shop"], None))

    def test_an_operator_of_default_is_none_of_the_installation(self):
        token = self.limited("team-default", "default")
        for path in READS + ["instances", "me"]:
            self.assertNotIn("shop", json.dumps(self.ask("GET", path, token=token)), path)
        self.refused(403, "all instances", "POST", "parameters", {"Replace-Copy-After": "1"}, token)
        self.refused(403, "limited", "GET", "operators", token=token)

    def test_a_limit_does_not_pass_to_a_new_instance_of_the_name(self):
        self.temporary("again")
        token = self.limited("team-again", "again")
        self.ask("DELETE", "instances/again?force=1&backup=0")
        self.ask("POST", "instances", {"name": "again", "memory": "16mb"})
        for address in dashboards():
            for path in (of("again", "connection"), "connection"):
                self.assertEqual(call("GET", path, token, address=address)[0], 403)
        self.assertEqual(self.names(token), [])

    def test_no_password_of_a_client_opens_the_api(self):
        for uri in self.uris.values():
            password = urllib.parse.urlsplit(uri).password
            self.assertEqual(call("POST", "session", body={"token": password})[0], 401)
            self.refused(401, "nobody", "GET", "me", token=password)

    def test_a_node_is_judged_by_the_replicas_of_all_instances(self):
        self.temporary("alone", plan="startup")
        status = self.ask("GET", of("alone", "status"))
        node = status["shards"][0]["primary_node"]
        self.assertEqual([each["spare"] for each in status["nodes"]], [False] * 3)
        self.refused(428, "only replica", "DELETE", f"nodes/{node}")
        until(lambda: self.ask("GET", "jobs/plans")["state"] == "done")


if __name__ == "__main__":
    unittest.main()
