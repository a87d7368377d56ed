// The mixed scenario with BullMQ: the same tasks as in ../src/contenders/mixed.rs, and the checkpoints of mod.rs beside it.
// Groups need BullMQ Pro, so the tasks of the tenants are plain jobs here.

import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker } from "bullmq";

const CHUNK = 256;
const NOTE = "x".repeat(158);

// Each kind has the jobs whose numbers are in a range, modulo 20.
const KINDS = [
  { name: "email", from: 0, to: 3 },
  { name: "push", from: 3, to: 5 },
  { name: "audit", from: 5, to: 7 },
  { name: "invoice", from: 7, to: 10 },
  { name: "remind", from: 10, to: 12, options: () => ({ delay: 1000 }) },
  { name: "reindex", from: 12, to: 15, options: (order) => ({ deduplication: { id: `order-${order}` } }) },
  { name: "export", from: 15, to: 19 },
  { name: "webhook", from: 19, to: 20, options: () => ({ backoff: { type: "fixed", delay: 100 } }) },
];

// The `Plan` of contenders/mod.rs.
const plan = JSON.parse(process.argv.at(-1));
const tasks = plan.tasks;
const connection = { url: plan.url };

async function checkpoint() {
  console.log();
  await once(process.stdin, "data");
}

// Like dtq, keep finished jobs for an hour.
const queue = new Queue("high", { connection, defaultJobOptions: { attempts: 30, removeOnComplete: { age: 3600 } } });
await queue.waitUntilReady();
await checkpoint();

for (let first = 0; first < tasks; first += CHUNK) {
  const orders = Array.from({ length: Math.min(CHUNK, tasks - first) }, (_, offset) => first + offset);
  for (const { name, from, to, options } of KINDS) {
    const own = orders.filter((order) => from <= order % 20 && order % 20 < to);
    await queue.addBulk(own.map((order) => ({ name, data: { order, note: NOTE }, opts: options?.(order) })));
  }
}
await checkpoint();

let runs = 0;
async function handle(job) {
  await sleep(5);
  if (job.name === "webhook" && job.data.order % 40 === 19 && job.attemptsMade === 0) throw new Error("503");
  runs += 1;
  return job.name === "invoice" ? `invoice ${job.data.order}` : undefined;
}
const worker = new Worker("high", handle, { connection, concurrency: Number(plan.concurrency ?? 64) });
while (runs < tasks) await sleep(1);
await checkpoint();

await worker.close();
await queue.close();
await checkpoint();
process.exit(runs === tasks ? 0 : 1);
