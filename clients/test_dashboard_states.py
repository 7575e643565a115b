"""The dashboard in a real browser while processes freeze, crash and restart: it must say what is so."""

import os
import shutil
import subprocess
import unittest

import cluster
from test_applications import build, needs_node
from test_dashboard import BROWSERS, create, dashboards


class States(unittest.TestCase):
    @needs_node
    @unittest.skipUnless(any(map(shutil.which, BROWSERS)), "needs chromium")
    def test_pages_tell_the_truth(self):
        folder = build("dashboard", "npm", "install", "--no-audit", "--no-fund")
        self.enterContext(cluster.another())
        cluster.operator("colocation", "set", "prefix bull: slot 77; database 3 slot 16000")
        client = cluster.client()
        client.mset({f"user:{number}": "x" for number in range(3000)})
        client.mset({b"blob:\xfe": "x" * 3_000_000, b"blob:\xff": "x" * 1_000_000, "long:" + "x" * 300: "x" * 9000})
        client.close()
        cluster.operator("backup", "create")
        environment = {
            **os.environ,
            "CHROMIUM": next(filter(None, map(shutil.which, BROWSERS))),
            "DASHBOARDS": " ".join(dashboards()),
            "ADMIN": create("browser-admin", "cluster-admin"),
            "HOLDFAST": cluster.binary,
            "CLUSTER": cluster.folder.resolve(),
            "PLAIN_PORT": str(cluster.plain_port),
            "PASSWORD": cluster.password,
        }
        done = subprocess.run(["node", "--test", "states.test.js"], cwd=folder, env=environment, check=False,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=900)
        self.assertEqual(done.returncode, 0, done.stdout.decode())


if __name__ == "__main__":
    unittest.main()
