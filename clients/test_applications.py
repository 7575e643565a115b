"""Small applications as users write them, in other languages, while primaries die under them."""

import os
import pathlib
import shutil
import subprocess
import unittest

import cluster

APPS = pathlib.Path(__file__).resolve().parent / "apps"
BUILT = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", APPS.parent.parent / "target")) / "client-apps"
# Where Debian puts the source of Go's libraries.
GO_LIBRARIES = pathlib.Path("/usr/share/gocode")
BUILD_SECONDS = 900
# As in the applications' package.json.
NODE_VERSION = 26


def node_version():
    """The major version of Node.js; 0 without it or npm."""
    if not (shutil.which("node") and shutil.which("npm")):
        return 0
    return int(subprocess.check_output(["node", "--version"]).lstrip(b"v").split(b".")[0])


needs_node = unittest.skipUnless(node_version() >= NODE_VERSION, f"needs Node.js {NODE_VERSION} and npm")


def build(name, *line):
    """Copies an application's source and builds it there; returns the folder."""
    folder = BUILT / name
    shutil.copytree(APPS / name, folder, dirs_exist_ok=True)
    environment = {**os.environ, "CARGO_TARGET_DIR": str(folder / "target"),
                   "GO111MODULE": "off", "GOPATH": str(GO_LIBRARIES)}
    built = subprocess.run(line, cwd=folder, env=environment, capture_output=True,
                           timeout=BUILD_SECONDS)
    assert built.returncode == 0, built.stderr.decode()
    return folder


def environment():
    """Where an application finds the cluster."""
    return {**os.environ, "REDIS_URL": cluster.uri, "CA_FILE": cluster.ca}


class Applications(unittest.TestCase):
    def survives(self, folder, *line):
        """Runs an application until every shard's primary has died; it must be content then."""
        process = subprocess.Popen(line, cwd=folder, env=environment(), stdin=subprocess.PIPE,
                                   stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.addCleanup(process.kill)
        with cluster.Killing() as killing:
            while killing.kills < cluster.SHARDS and process.poll() is None:
                killing.wait()
        output, _ = process.communicate(timeout=60)
        self.assertEqual(process.returncode, 0, output.decode())
        print(output.decode().strip(), end=" ... ", flush=True)

    @needs_node
    def test_a_job_queue_in_node(self):
        folder = build("queue", "npm", "install", "--no-audit", "--no-fund")
        self.survives(folder, "node", "main.js")

    @unittest.skipUnless(shutil.which("cargo"), "needs Rust")
    def test_a_cache_in_rust(self):
        folder = build("cache", "cargo", "build")
        self.survives(folder, "target/debug/cache")

    @unittest.skipUnless(shutil.which("go") and (GO_LIBRARIES / "src/github.com/gomodule").exists(),
                         "needs golang-go and golang-github-gomodule-redigo-dev")
    def test_a_chat_in_go(self):
        folder = build("chat", "go", "build", "-o", "chat")
        self.survives(folder, "./chat")


if __name__ == "__main__":
    unittest.main()
