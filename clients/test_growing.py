"""Job frameworks, unmodified and without a co-location rule, while their cluster grows from one shard to four."""

import concurrent.futures
import time
import unittest.mock

import cluster
import test_frameworks


class Growing:
    def setUp(self):
        self.enterContext(unittest.mock.patch.object(cluster, "SHARDS", 1))
        self.enterContext(cluster.another())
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
                if count == 50:
                    growth = operator.submit(cluster.operator, "shard", "add", "--count", "3")
                after += bool(growth and growth.done())
            growth.result()
        self.assertEqual([bool(shard["slots"]) for shard in cluster.operator("status")["shards"]], [True] * 4)
        return count


class Rq(Growing, test_frameworks.Rq):
    pass


class Celery(Growing, test_frameworks.Celery):
    pass


class Sidekiq(Growing, test_frameworks.Sidekiq):
    pass
