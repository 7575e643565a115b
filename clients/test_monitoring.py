"""What Prometheus and Grafana are given in `deploy/monitoring`, and what redis_exporter makes of the cluster."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import subprocess
import time
import unittest
import urllib.request

import cluster
from resp import reference

FOLDER = pathlib.Path(__file__).resolve().parent.parent / "deploy" / "monitoring"
EXPORTER = shutil.which("prometheus-redis-exporter")


def read(address):
    """The names of the metrics on a page, without those of the Go runtime."""
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=60) as page:
        names = re.findall(r"^# TYPE (\S+)", page.read().decode(), re.M)
    assert len(names) == len(set(names)), f"{address} declares a metric twice"
    return {name for name in names if not name.startswith(("go_", "promhttp_"))}


class Monitoring(unittest.TestCase):
    def test_every_metric_that_is_used_exists(self):
        known = set()
        for config in (cluster.folder / "conf").glob("*.toml"):
            listen = re.search(r'^(?:metrics|admin)-listen = "(.*)"', config.read_text(), re.M)
            known |= read(listen[1])
        self.assertIn("holdfast_disk_used_bytes", known)
        dashboard = json.loads((FOLDER / "dashboard.json").read_text())
        expressions = [target["expr"] for panel in dashboard["panels"] for target in panel.get("targets", [])]
        expressions += re.findall(r"expr: (?:>\n)?(.*?)\n {8}\w", (FOLDER / "alerts.yml").read_text(), re.S)
        self.assertGreater(len(expressions), 40)
        used = set(re.findall(r"\b(?:redis|holdfast|process)_\w+", " ".join(expressions)))
        self.assertEqual({re.sub("_bucket$", "", name) for name in used} - known, set())

    @unittest.skipUnless(shutil.which("promtool"), "needs prometheus")
    def test_alerts(self):
        line = ["promtool", "test", "rules", "alerts.test.yml", "backups.test.yml"]
        result = subprocess.run(line, cwd=FOLDER, capture_output=True, timeout=60)
        self.assertEqual(result.returncode, 0, result.stdout.decode() + result.stderr.decode())
        subprocess.run(["promtool", "check", "config", "prometheus.yml"], cwd=FOLDER, check=True,
                       capture_output=True, timeout=60)

    @unittest.skipUnless(EXPORTER, "needs prometheus-redis-exporter")
    def test_the_exporter_shows_what_it_shows_of_redis(self):
        def shown(*options):
            address = f"127.0.0.1:{cluster.free_ports(1)[0]}"
            line = [EXPORTER, "--web.listen-address", address, *options]
            environment = {**os.environ, "REDIS_PASSWORD": cluster.password}
            process = subprocess.Popen(line, env=environment, stderr=subprocess.DEVNULL)
            try:
                deadline = time.monotonic() + 60
                while time.monotonic() < deadline:
                    with contextlib.suppress(OSError):
                        return read(address)
                    time.sleep(0.05)
            finally:
                process.kill()
                process.wait()

        with reference() as redis:
            for server in [redis.connect(), None]:
                with server or cluster.client() as client:
                    run = client if server else client.execute_command
                    run("SET", "k", "v", "EX", 100)
                    run("GET", "k")
            expected = shown("--redis.addr", f"redis://127.0.0.1:{redis.port}")
        found = shown("--redis.addr", f"rediss://{cluster.host}:{cluster.port}",
                      "--tls-ca-cert-file", cluster.ca)
        self.assertGreater(len(expected), 100)
        # INFO leaves out what Holdfast does not measure.
        unmeasured = re.compile("allocator|defrag|lazyfree|resync|replication_backlog_bytes|main_thread|sanitizations"
                                "|expired_(stale|time_cap)|memory_used_(startup|overhead|lua|dataset)|mem_clients_slaves")
        self.assertEqual({name for name in expected - found if not unmeasured.search(name)}, set())


if __name__ == "__main__":
    unittest.main()
