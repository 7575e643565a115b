// BullMQ with its default key names: producers, a worker, and the proof that each job ran once. Prints how many
// jobs were done in each second. Runs until its input ends, then finishes what is left.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import Redis from "ioredis";

const PRODUCERS = 10;
const BACKLOG_MAX = 100;

const tls = { ca: readFileSync(process.env.CA_FILE) };
const connection = new Redis(process.env.REDIS_URL, { tls, maxRetriesPerRequest: null });
const input = process.stdin.resume();
const runs = [];
let done = 0;

const queue = new Queue("jobs", { connection, defaultJobOptions: { removeOnComplete: 100 } });
const worker = new Worker("jobs", async (job) => void runs[job.data.number]++, { connection, concurrency: 20 });
worker.on("completed", () => done++);
for (const [emitter, event] of [[queue, "error"], [worker, "error"], [worker, "failed"]]) {
  emitter.on(event, (...causes) => assert.fail(causes.at(-1)));
}

async function produce() {
  while (!input.readableEnded) {
    if (runs.length - done < BACKLOG_MAX) await queue.add("job", { number: runs.push(0) - 1 });
    else await setTimeout(1);
  }
}

const isBusy = () => done < runs.length;
let reported = 0;
const reports = setInterval(() => {
  console.log(done - reported);
  reported = done;
}, 1000);
await Promise.all(Array.from({ length: PRODUCERS }, produce));
clearInterval(reports);
while (isBusy()) await setTimeout(10);
assert(runs.every((count) => count === 1));
await Promise.all([worker.close(), queue.close()]);
connection.disconnect();
