"""The manifests for Kubernetes and the units for systemd, judged by the tools of those who read them."""

import os
import pathlib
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
                rendered = folder / f"{overlay}.yaml"
                rendered.write_text(text)
                try:
                    import kubernetes_validate  # noqa: F401
                except ImportError:
                    continue
                run(sys.executable, "-m", "kubernetes_validate", "--strict", str(rendered))


class Systemd(unittest.TestCase):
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
