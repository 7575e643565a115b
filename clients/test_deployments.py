"""The manifests for Kubernetes and the units for systemd, judged by the tools of those who read them."""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

import cluster

DEPLOY = pathlib.Path(__file__).resolve().parent.parent / "deploy"


def run(*line, **more):
    done = subprocess.run(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=120, **more)
    assert done.returncode == 0, f"{line}: {done.stdout.decode()}"
    return done.stdout.decode()


class Kubernetes(unittest.TestCase):
    @unittest.skipUnless(shutil.which("kubectl"), "needs kubectl")
    def test_overlays_render_with_the_files_of_init(self):
        with tempfile.TemporaryDirectory() as folder:
            folder = pathlib.Path(folder) / "kubernetes"
            shutil.copytree(DEPLOY / "kubernetes", folder, ignore=shutil.ignore_patterns("config"))
            environment = {**os.environ, "HOLDFAST": str(cluster.binary)}
            for overlay, nodes in (("small", 3), ("production", 6)):
                run(folder / "configure", overlay, "redis.example.com", env=environment)
                text = run("kubectl", "kustomize", str(folder / overlay))
                self.assertIn(f"node-{nodes}.toml:", text)
                for holder in (f"node-{nodes}", "sentinel-3", "proxy-1", "operator"):
                    self.assertEqual(text.count(f"{holder}.pem:"), 1, "in one role's secret")
                # Only who signs certificates needs the authority's key, and only nodes that of the backups.
                self.assertNotIn("ca.key", text)
                cluster_id = re.search(r'cluster-id = "(.*)"', (folder / overlay / "config/cluster.toml").read_text())[1]
                self.assertEqual(text.count(f"\ntype: holdfast/{cluster_id}\n"), text.count("\nkind: Secret\n"))
                self.assertEqual(text.count("startupProbe:"), text.count("livenessProbe:"))
                rendered = folder / f"{overlay}.yaml"
                rendered.write_text(text)
                try:
                    import kubernetes_validate  # noqa: F401
                except ImportError:
                    continue
                run(sys.executable, "-m", "kubernetes_validate", "--strict", str(rendered))

    def test_the_operators_pod_has_the_files_that_the_cluster_file_names(self):
        with tempfile.TemporaryDirectory() as folder:
            folder = pathlib.Path(folder) / "kubernetes"
            shutil.copytree(DEPLOY / "kubernetes", folder, ignore=shutil.ignore_patterns("config"))
            environment = {**os.environ, "HOLDFAST": str(cluster.binary)}
            run(folder / "configure", "small", "redis.example.com", "--backup-store", "file:///backups", env=environment)
            text = (folder / "small/config/cluster.toml").read_text()
            named = re.findall(r'(?:-file|ca-cert) = "(?:/config/)?(.*)"', text)
            mounted = re.findall(r" path: (\S+)", (folder / "operator.yaml").read_text())
            self.assertEqual(set(mounted), {"cluster.toml", *named})


class Compose(unittest.TestCase):
    def test_each_process_gets_the_files_that_it_names_and_no_others(self):
        text = (DEPLOY / "docker-compose.yml").read_text()
        flags = re.findall(r" (--(?:sentinel|node|proxy)=.*)", re.sub(r"\$\{\w+:-(.*?)\}", r"\1", text))
        volumes = dict(re.findall(r'/config/(\S+)\.toml\]\n +volumes: \["(\S+?):/config:ro"', text))
        self.assertEqual(len(set(volumes.values())), 8)
        with tempfile.TemporaryDirectory() as folder:
            folder = pathlib.Path(folder)
            init = [cluster.binary, "init", "--dir", folder / "all", "--config-dir=/config", "--backup-store=file:///b", *flags]
            # The files of a deployment that exists are handed out too, whatever the variables say by now.
            run(*init)
            run(*init, "--shards=2", env={**os.environ, "HOLDFAST_HAND_OUT": str(folder)})
            for name, volume in volumes.items():
                self.assertIn(f"- {volume}:/processes/{name}\n", text)
                own = folder / name
                named = re.findall(r'"/config/(.*)"', (own / f"{name}.toml").read_text())
                there = {str(file.relative_to(own)) for file in own.rglob("*") if file.is_file()}
                self.assertEqual(there, {f"{name}.toml", *named})


class Systemd(unittest.TestCase):
    def test_no_process_is_given_up_for_ending_often(self):
        for role in ("sentinel", "node", "proxy"):
            section = (DEPLOY / f"systemd/holdfast-{role}@.service").read_text().split("[Service]")[0]
            self.assertIn("\nStartLimitIntervalSec=0\n", section)

    @unittest.skipUnless(shutil.which("systemd-analyze"), "needs systemd-analyze")
    def test_units_are_understood(self):
        with tempfile.TemporaryDirectory() as folder:
            units = []
            for unit in (DEPLOY / "systemd").glob("*.service"):
                text = unit.read_text().replace("/usr/local/bin/holdfast", str(cluster.binary))
                units.append(pathlib.Path(folder) / unit.name.replace("@", "@1"))
                units[-1].write_text(text)
            self.assertEqual(len(units), 3)
            run("systemd-analyze", "verify", "--man=no", *map(str, units))


if __name__ == "__main__":
    unittest.main()
