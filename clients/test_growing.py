"""Job frameworks, unmodified and with no rule of the operator's, while their cluster grows from one shard to four."""

import concurrent.futures
import subprocess
import time
import unittest.mock

import cluster
import test_applications
import test_frameworks


class Growing:
    needs_rules = True

    def setUp(self):
        self.enterContext(unittest.mock.patch.object(cluster, "SHARDS", 1))
        self.enterContext(cluster.another())
        cluster.operator("parameters", "set", "rebalance-rate=20mb")
        super().setUp()

    def enqueue_while_primaries_die(self, enqueue):
        """They stay alive here."""
        count, after = 0, 0
        with concurrent.futures.ThreadPoolExecutor(1) as operator:
            growth = None
            while after < 50:
                enqueue(count)
                count += 1
                time.sleep(0.01)
                if count == 200:
                    growth = operator.submit(cluster.operator, "shard", "add", "--count", "3")
                after += bool(growth and growth.done())
            growth.result()
        self.assertEqual([bool(shard["slots"]) for shard in cluster.operator("status")["shards"]], [True] * 4)
        # Workers that were slow to start have shown only after the split which keys belong together.
        deadline = time.monotonic() + 30
        while not (rules := cluster.operator("colocation", "show")) and self.needs_rules:
            self.assertLess(time.monotonic(), deadline, cluster.operator("status")["cross_shard"])
            for _ in range(10):
                enqueue(count)
                count += 1
                time.sleep(0.01)
        self.assertTrue(all(rule["automatic"] for rule in rules))
        return count


class Rq(Growing, test_frameworks.Rq):
    pass


class Celery(Growing, test_frameworks.Celery):
    pass


class Sidekiq(Growing, test_frameworks.Sidekiq):
    # Here only its heartbeats need several shards, and they are rare.
    needs_rules = False


class BullMq(Growing, unittest.TestCase):
    @test_applications.needs_node
    def test_jobs_run_once(self):
        folder = test_applications.build("bullmq", "npm", "install", "--no-audit", "--no-fund")
        process = subprocess.Popen(["node", "main.js"], cwd=folder, env=test_applications.environment(), text=True,
                                   stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        self.addCleanup(process.kill)
        # It prints how many jobs were done in each second.
        rates = map(int, process.stdout)
        done = 0
        while done < 300:
            done += next(rates)
        self.enqueue_while_primaries_die(lambda _: None)
        output, _ = process.communicate(timeout=60)
        self.assertEqual(process.returncode, 0, output)
