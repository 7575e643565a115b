// A job queue: producers, workers that take a job and finish it, and the proof that each job was
// done once. Runs until its input ends, then finishes what is left.
import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import Redis from "ioredis";

const tls = { ca: readFileSync(process.env.CA_FILE) };
const connect = () => new Redis(process.env.REDIS_URL, { tls, maxRetriesPerRequest: 0 });
const [waiting, running, data, done] = ["waiting", "running", "data", "done"].map((n) => `queue:${n}`);

// A job is done when its result is written: both or neither.
const FINISH = `
if redis.call('LREM', KEYS[1], 1, ARGV[1]) == 1 then
  redis.call('HDEL', KEYS[2], ARGV[1])
  return redis.call('HINCRBY', KEYS[3], ARGV[1], 1)
end
return redis.error_reply('GONE the job is not mine')`;

// Producers are faster than workers, and what is left at the end is to take no longer on a slow machine.
const BACKLOG_MAX = 50;

let open = true;
process.stdin.resume().on("end", () => (open = false));

async function produce(name, made) {
  const redis = connect();
  for (let number = 0; open; number++) {
    const id = `${name}-${number}`;
    const replies = await redis.multi().hset(data, id, "x".repeat(100)).lpush(waiting, id).exec();
    if (replies.some(([error]) => error)) throw replies;
    made.add(id);
    while ((await redis.llen(waiting)) > BACKLOG_MAX) await setTimeout(10);
  }
  redis.disconnect();
}

async function work(isOver) {
  const redis = connect();
  while (true) {
    const id = await redis.blmove(waiting, running, "RIGHT", "LEFT", 0.5);
    if (id === null) {
      if (isOver()) break;
      continue;
    }
    if ((await redis.hget(data, id)) === null) throw `${id} has no data`;
    await redis.eval(FINISH, 3, running, data, done, id);
  }
  redis.disconnect();
}

const admin = connect();
await admin.del(waiting, running, data, done);
const made = new Set();
let over = false;
const producers = ["a", "b"].map((name) => produce(name, made));
const workers = [1, 2, 3, 4].map(() => work(() => over));
await Promise.all(producers);
over = true;
await Promise.all(workers);
const counts = await admin.hgetall(done);
const wrong = [...made].filter((id) => counts[id] !== "1");
const left = await admin.exists(waiting, running, data);
if (wrong.length || left || Object.keys(counts).length !== made.size) {
  throw `${wrong.length} of ${made.size} jobs were not done once, ${left} keys are left`;
}
console.log(`${made.size} jobs, each done once`);
admin.disconnect();
