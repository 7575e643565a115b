"""Random commands over several connections, against redis-server and against Holdfast in lockstep:
settings, users, clients, messages, scripts and transactions among the data. SEED and SEQUENCES choose which."""

import os
import random
import re
import unittest

from resp import Push
from test_differences import Servers

SEQUENCES = int(os.environ.get("SEQUENCES", 12))
STEPS = 60
# Their order is anybody's guess.
UNORDERED = ("PUBSUB CHANNELS", "SMEMBERS", "ACL USERS", "KEYS")


class Choice:
    """The next step: a connection and commands that it sends at once."""

    def __init__(self, seed):
        self.random = random.Random(seed)

    def key(self):
        return self.random.choice("abcd")

    def step(self):
        kind = self.random.choices(
            [self.data, self.messages, self.settings, self.users, self.clients, self.scripts,
             self.transaction], [8, 6, 2, 3, 3, 4, 2])[0]
        return self.random.randrange(3), kind()

    def data(self):
        key, pick = self.key(), self.random.choice
        return [pick([f"SET {key} {self.random.randrange(9)}", f"GET {key}", f"INCR {key}", f"DEL {key}",
                      f"APPEND {key} x", f"LPUSH {key} 1 2", f"LRANGE {key} 0 -1", f"SADD {key} m n",
                      f"SMEMBERS {key}", f"TYPE {key}", f"HSET {key} f 1", f"HGETALL {key}",
                      f"BLPOP {key} 0.01", f"EXPIRE {key} 100", f"PERSIST {key}",
                      f"RENAME {key} {self.key()}", f"SMOVE {key} {self.key()} m", "NOSUCH x", "GET"])]

    def messages(self):
        channel, pick = self.random.choice(["c1", "c2", "d1"]), self.random.choice
        return [pick([f"SUBSCRIBE {channel}", f"UNSUBSCRIBE {channel}", "PSUBSCRIBE c*",
                      "PUNSUBSCRIBE c*", f"SSUBSCRIBE {channel}", f"SUNSUBSCRIBE {channel}",
                      f"PUBLISH {channel} {self.random.randrange(100)}", f"PUBLISH {channel} hi",
                      f"SPUBLISH {channel} {self.random.randrange(100)}", "PUBSUB CHANNELS",
                      f"PUBSUB NUMSUB {channel} c1", "PUBSUB NUMPAT", f"PUBSUB SHARDNUMSUB {channel}"])]

    def settings(self):
        name = self.random.choice(["slowlog-max-len", "maxmemory-samples", "acllog-max-len"])
        return [self.random.choice([f"CONFIG SET {name} {self.random.randrange(5, 9)}",
                                    f"CONFIG SET {name} x", "CONFIG SET nosuch 1"]),
                f"CONFIG GET {name}"] if self.random.random() < 0.7 else ["CONFIG GET nosuch"]

    def users(self):
        pick = self.random.choice
        rule = pick(["on", "off", "+@all", "-@all", "+get", "-set", "~a", "~*", "resetkeys", ">pw",
                     "nopass", "resetchannels", "&c*", "+nosuch", "%R~b", "reset"])
        return [pick([f"ACL SETUSER joe {rule}", "ACL GETUSER joe", "ACL DELUSER joe", "ACL WHOAMI",
                      "ACL USERS", f"ACL DRYRUN joe GET {self.key()}", f"ACL DRYRUN joe SET {self.key()} 1",
                      "AUTH joe wrong"])]

    def clients(self):
        pick = self.random.choice
        return [pick([f"CLIENT SETNAME n{self.random.randrange(3)}", "CLIENT GETNAME", "CLIENT NO-EVICT on",
                      "CLIENT GETREDIR", "CLIENT TRACKINGINFO", "CLIENT NO-EVICT x", "CLIENT KILL ID 0",
                      "CLIENT UNBLOCK 99999999", "CLIENT SETNAME a\tb", "CLIENT NOSUCH", "SELECT 0", "SELECT 99",
                      "PING", "ECHO x", "COMMAND GETKEYS GET a"])]

    def scripts(self):
        key, pick = self.key(), self.random.choice
        body = pick(["return redis.call('GET', KEYS[1])", "return redis.call('INCR', KEYS[1])",
                     "return redis.pcall('LPUSH', KEYS[1], 'x')", "return {KEYS[1], ARGV[1], 1.5, true}",
                     "return redis.error_reply('E')", "return redis.call('NOSUCH')",
                     "return redis.sha1hex(ARGV[1])", "return redis.call('PUBLISH', 'none', 'm')"])
        return [pick([["EVAL", body, 1, key, "v"], ["EVAL_RO", body, 1, key, "v"], ["SCRIPT", "LOAD", body],
                      ["EVALSHA", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db", 1, key],
                      ["SCRIPT", "EXISTS", "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"], ["SCRIPT", "FLUSH"]])]

    def transaction(self):
        between = [command for _ in range(self.random.randrange(4))
                   for command in self.random.choice([self.data, self.data, self.scripts, self.clients])()]
        return ["MULTI", *between, self.random.choice(["EXEC", "EXEC", "DISCARD"])]


def as_in_72(reply):
    """What Redis 7.0 says otherwise than 7.2."""
    if isinstance(reply, dict) and "flags" in reply:
        reply["flags"] = [flag for flag in reply["flags"] if flag != "sanitize-payload"]
    elif isinstance(reply, str):
        reply = re.sub("^(User joe|This user) has no", "The user has no", reply)
    return reply


def run(connection, commands, marker):
    """Everything that comes before the marker's reply; pushes are kept apart."""
    for command in commands:
        connection.send(*command) if isinstance(command, list) else connection.send(command)
    connection.send("ECHO", marker)
    replies = []
    while (reply := connection.read()) != marker:
        if isinstance(reply, Push):
            connection.pushed.append(reply)
        else:
            replies.append(as_in_72(reply))
    if commands[0] in UNORDERED or str(commands[0]).startswith(UNORDERED):
        replies = [sorted(each, key=repr) if isinstance(each, list) else each for each in replies]
    return replies


class Sequences(Servers):
    maxDiff = None

    def test_random_sequences(self):
        first = int(os.environ.get("SEED", 1))
        for seed in range(first, first + SEQUENCES):
            with self.subTest(seed=seed):
                self.lockstep(Choice(seed))

    def lockstep(self, choice):
        both = [[server.connect(resp3=True) for _ in range(3)] for server in self.servers]
        for connections in both:
            for command in ["FLUSHALL", "ACL DELUSER joe", "SCRIPT FLUSH"]:
                connections[0](command)
        history = []
        for step in range(STEPS):
            at, commands = choice.step()
            history.append(f"{at}: {commands}")
            theirs, ours = (run(connections[at], commands, f"marker{step}") for connections in both)
            self.assertEqual(ours, theirs, "\n".join(history[-12:]))
        for at, (theirs, ours) in enumerate(zip(*both)):
            expected = theirs.pushes(0)
            heard = ours.pushes(len(expected)) + ours.pushes(1, 0.02)
            # Channels may be of different shards.
            name = lambda push: [str(word) for word in push[:2]]
            self.assertEqual(sorted(heard, key=name), sorted(expected, key=name),
                             f"pushed to {at}\n" + "\n".join(history))
            theirs.close()
            ours.close()


if __name__ == "__main__":
    unittest.main()
