"""Backups in an S3-compatible store: moto's server, on loopback. Skipped without `moto_server`
(pip install 'moto[server,s3]')."""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import tempfile
import time
import unittest
import urllib.error
import urllib.request

import redis

import cluster

START_SECONDS = 60


@contextlib.contextmanager
def s3_server():
    """The address of an empty store with a bucket named `bucket`."""
    port = cluster.free_ports(1)[0]
    server = subprocess.Popen(["moto_server", "-H", "127.0.0.1", "-p", str(port)],
                              stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    address = f"http://127.0.0.1:{port}"
    try:
        deadline = time.monotonic() + START_SECONDS
        while True:
            try:
                make = urllib.request.Request(f"{address}/bucket", method="PUT")
                urllib.request.urlopen(make, timeout=5).close()
                break
            except (urllib.error.URLError, OSError):
                if server.poll() is not None or time.monotonic() > deadline:
                    raise
                time.sleep(0.1)
        yield address
    finally:
        server.terminate()
        server.wait(30)


class Small:
    """A cluster of few processes, whose backups go to a bucket."""

    def __init__(self, folder, store, address, shards):
        self.folder, self.shards, self.store = folder, shards, store
        self.environment = {
            **os.environ,
            "HOLDFAST_BACKUP_DIR": str(folder),
            "AWS_ENDPOINT_URL": address,
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "test",
        }

    def __enter__(self):
        ports = cluster.free_range(cluster.INTERNAL_PORTS, range(20000, 32000, cluster.INTERNAL_PORTS))
        self.process = subprocess.Popen(
            [cluster.binary, "up", "--data-dir", self.folder, "--no-status", "--replicas", "1",
             "--sentinels", "1", "--shards", str(self.shards), "--backup-store", self.store,
             "--port", str(cluster.free_ports(1)[0]), "--internal-port", str(ports)],
            env=self.environment, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        deadline = time.monotonic() + START_SECONDS
        while not (self.folder / "cluster.toml").exists():
            assert self.process.poll() is None and time.monotonic() < deadline, "it does not start"
            time.sleep(0.05)
        self.run("status", "--wait", str(START_SECONDS))
        return self

    def __exit__(self, *_):
        self.process.terminate()
        self.process.wait(30)

    def run(self, *words, fails=False):
        result = subprocess.run([cluster.binary, *words, "--cluster", self.folder, "--json"],
                                env=self.environment, capture_output=True, timeout=300)
        if fails != (result.returncode != 0):
            raise AssertionError(f"{words}: {result.stdout!r} {result.stderr!r}")
        return result.stderr.decode() if fails else json.loads(result.stdout)

    def client(self):
        connection = self.run("connection")
        return redis.Redis.from_url(connection["uris"][0], ssl_ca_certs=connection["ca_cert"])


@unittest.skipUnless(shutil.which("moto_server"), "moto_server is not installed")
class Backups(unittest.TestCase):
    def test_a_bucket_holds_backups_like_a_folder(self):
        with contextlib.ExitStack() as stack:
            folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-s3-")))
            address = stack.enter_context(s3_server())
            old = stack.enter_context(Small(folder / "old", "s3://bucket/some/where", address, 2))
            self.assertEqual(old.run("backup", "list"), [])
            client = old.client()
            # More than one part of an upload, even compressed.
            big = os.urandom(20_000_000)
            client.set("big", big)
            client.mset({f"key:{number}": number for number in range(1000)})
            backup = old.run("backup", "create")
            self.assertEqual(backup["keys"], 1001)
            self.assertGreater(backup["stored_bytes"], len(big))
            self.assertEqual([each["id"] for each in old.run("backup", "list")], [backup["id"]])

            new = stack.enter_context(Small(folder / "new", "s3://missing", address, 1))
            error = new.run("backup", "create", fails=True)
            self.assertIn("NoSuchBucket", error)
            restored = new.run("restore", "--from", "s3://bucket/some/where/",
                               "--key-file", str(folder / "old" / "backup.key"))
            self.assertEqual(restored["keys"], 1001)
            client = new.client()
            self.assertEqual(client.get("big"), big)
            self.assertEqual(client.dbsize(), 1001)
            self.assertEqual(client.get("key:999"), b"999")

            old.run("backup", "delete", backup["id"], "--force")
            self.assertEqual(old.run("backup", "list"), [])


if __name__ == "__main__":
    unittest.main()
