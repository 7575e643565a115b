"""Operators' jobs from start to end, and their slips: on the command line, by the API, and in a real browser."""

import os
import shutil
import subprocess
import unittest

import cluster
import redis
from test_applications import build, needs_node
from test_dashboard import BROWSERS, call, create, dashboards
from test_operations import until


def refusal(*words):
    done = subprocess.run([cluster.binary, *words, "--cluster", cluster.folder], capture_output=True, text=True,
                          timeout=60, check=False)
    assert done.returncode != 0, (words, done.stdout)
    return done.stderr


def gets_in(user, password):
    with redis.Redis(cluster.host, cluster.plain_port, username=user, password=password, retry=None) as client:
        try:
            return client.ping()
        except redis.AuthenticationError:
            return False


class Operators(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.enterClassContext(cluster.another())

    def test_a_credential_is_of_the_user_that_was_meant(self):
        cluster.operator("users", "set", "team-a", "~a:* +@all")
        self.assertEqual(cluster.operator("credentials", "create", "team-a")["user"], "team-a")
        self.assertIn("--user", refusal("credentials", "create", "team-a-ci"))

    def test_a_rotation_at_once_ends_all_earlier_passwords(self):
        cluster.operator("users", "set", "rotating", "~* +@all")
        passwords = [cluster.operator("auth", "rotate", "--user", "rotating", how)["password"]
                     for how in ("--at-once", "--keep-old=7d", "--at-once")]
        until(lambda: gets_in("rotating", passwords[-1]))
        self.assertEqual([gets_in("rotating", each) for each in passwords], [False, False, True])

    def test_a_connector_reads_no_password(self):
        uris = call("GET", "connection", create("connector", "connector"))[2]["uris"]
        self.assertTrue(uris and all("default:PASSWORD@" in uri for uri in uris), uris)

    def test_slips_on_the_command_line_change_nothing(self):
        before = cluster.operator("parameters", "get")
        for words, reason in [
            (["parameters", "set", "backup-schedule="], "'off'"),
            (["backup", "schedule", ""], "'off'"),
            (["parameters", "set", "maxmemory=8"], "8gb"),
            (["resize", "--memory", "8"], "8gb"),
            (["parameters", "set", "timeout=long"], "whole number"),
            (["plan", "set", "--replicas", "two"], "whole number"),
            (["users", "set", "ann,bob", "~*"], "comma"),
        ]:
            self.assertIn(reason, refusal(*words), words)
        self.assertEqual(cluster.operator("parameters", "get"), before)

    def test_commas_separate_members(self):
        cluster.operator("groups", "set", "pair", "~* +@read")
        groups = cluster.operator("groups", "add", "pair", "eve,", "joe")
        self.assertEqual([group["users"] for group in groups if group["name"] == "pair"], [["eve", "joe"]])

    # Last by its name: it changes the password, the data and the nodes.
    @needs_node
    @unittest.skipUnless(any(map(shutil.which, BROWSERS)), "needs chromium")
    def test_the_jobs_in_a_browser(self):
        folder = build("dashboard", "npm", "install", "--no-audit", "--no-fund")
        environment = {
            **os.environ,
            "CHROMIUM": next(filter(None, map(shutil.which, BROWSERS))),
            "DASHBOARD": dashboards()[0],
            "ADMIN": create("browser-admin", "cluster-admin"),
            "HOLDFAST": str(cluster.binary),
            "HOLDFAST_CLUSTER": str(cluster.folder),
            "PLAIN_PORT": str(cluster.plain_port),
        }
        done = subprocess.run(["node", "--test", "jobs.test.js"], cwd=folder, env=environment, check=False,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=900)
        self.assertEqual(done.returncode, 0, done.stdout.decode())


if __name__ == "__main__":
    unittest.main()
