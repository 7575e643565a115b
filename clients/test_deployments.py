"""The manifests for Kubernetes and the units for systemd, judged by the tools of those who read them."""

import fcntl
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
import unittest

import cluster

DEPLOY = pathlib.Path(__file__).resolve().parent.parent / "deploy"


def run(*line, **more):
    done = subprocess.run(line, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, timeout=120, **more)
    assert done.returncode == 0, f"{line}: {done.stdout.decode()}"
    return done.stdout.decode()


def compose():
    """The command of Compose 2 or later, if there is one."""
    for line in (["docker", "compose"], ["docker-compose"]):
        version = shutil.which(line[0]) and subprocess.run([*line, "version", "--short"], capture_output=True).stdout
        if version and not version.startswith(b"1."):
            return line
    return None


class Kubernetes(unittest.TestCase):
    @unittest.skipUnless(shutil.which("kubectl"), "needs kubectl")
    def test_overlays_render_with_the_files_of_init(self):
        with tempfile.TemporaryDirectory() as folder:
            folder = pathlib.Path(folder) / "kubernetes"
            shutil.copytree(DEPLOY / "kubernetes", folder, ignore=shutil.ignore_patterns("config"))
            environment = {**os.environ, "HOLDFAST": str(cluster.binary)}
            for overlay, nodes in (("small", 3), ("production", 6)):
                configure = [folder / "configure", overlay, "redis.example.com"]
                self.assertIn(b"--no-backups", subprocess.run(configure, env=environment, capture_output=True).stderr)
                run(*configure, "--backup-store=s3://bucket/prefix", env=environment)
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
                # Nodes find this one beside their secret, and put it into backups.
                beside = ["client-ca.pem"] if name.startswith("node") else []
                self.assertEqual(there, {f"{name}.toml", *named, *beside})

    @unittest.skipUnless(compose(), "needs docker compose")
    def test_by_default_only_init_is_root_ports_are_on_loopback_and_backups_on_the_host(self):
        environment = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
        line = [*compose(), "--env-file", os.devnull, "--profile", "cli", "-f", DEPLOY / "docker-compose.yml"]
        services = json.loads(run(*line, "config", "--format", "json", env=environment))["services"]
        mounts = [mount for service in services.values() for mount in service["volumes"]]
        kept = [mount["type"] for mount in mounts if mount["target"] in ("/backups", "/volumes/backups", "/keys")]
        self.assertEqual(kept, ["bind"] * 6)
        owner = services.pop("init")["environment"]["HOLDFAST_OWNER"]
        self.assertEqual({owner, *(service["user"] for service in services.values())}, {"65532:65532"})
        ports = [port for service in services.values() for port in service.get("ports", [])]
        self.assertEqual([port["host_ip"] for port in ports], ["127.0.0.1"] * 5)

    @unittest.skipUnless(os.geteuid() == 0, "only root gives files away")
    def test_init_takes_over_the_volumes_of_a_cluster_that_ran_as_root(self):
        folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))
        former, present = "0a" * 16, "0b" * 16
        for file in ("node-1/node-1/lock", f"former-backups/{former}/log", f"backups/{present}/log", "backups/not/ours"):
            (folder / "volumes" / file).parent.mkdir(parents=True)
            (folder / "volumes" / file).write_text("kept")
        init = [cluster.binary, "init", "--dir", folder / "config", "--hand-out", folder / "processes",
                "--sentinel=s", "--node=n", "--replicas=1", "--proxy=p:1", "--backup-store=file:///backups"]
        run(*init)
        environment = {**os.environ, "HOLDFAST_OWNER": "65532:65532", "HOLDFAST_VOLUMES": str(folder / "volumes")}
        with open(folder / "volumes/node-1/node-1/lock") as held:
            fcntl.flock(held, fcntl.LOCK_EX)
            self.assertIn(b"stop them first", subprocess.run(init, env=environment, capture_output=True).stderr)
            self.assertEqual({file.stat().st_uid for file in folder.rglob("*")}, {0})
        run(*init, env=environment)
        others = [file for file in folder.rglob("*") if file.stat().st_uid != 65532]
        self.assertEqual(sorted(others), [folder / it for it in ("volumes", "volumes/backups/not", "volumes/backups/not/ours")])
        self.assertEqual((folder / f"volumes/backups/{former}/log").read_text(), "kept")


class Image(unittest.TestCase):
    def test_the_build_context_has_the_workspace_and_nothing_else(self):
        rules = [line for line in (DEPLOY.parent / ".dockerignore").read_text().splitlines() if line[0] != "#"]
        workspace = tomllib.loads((DEPLOY.parent / "Cargo.toml").read_text())["workspace"]
        needed = {".cargo/config.toml", "Cargo.toml", "Cargo.lock", "rust-toolchain.toml", "deploy/build-binary",
                  *workspace["members"], *workspace["exclude"]}
        self.assertEqual((rules[0], {rule[1:] for rule in rules if rule[0] == "!"}), ("*", needed))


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
