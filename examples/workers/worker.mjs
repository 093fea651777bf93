// A worker for quorate's job queue. Its example job prints the file that the message names.
//
// Usage: node worker.mjs TOPIC, with the members in QUORATE_ENDPOINTS as host:port.

import { readFile } from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";

const WAIT_MS = 2000; // An idle worker notices a signal within this time.
const ACK_WITHIN_MS = 30_000; // The visibility timeout.
const RETRY_DELAY_MS = 300_000; // The time before a failed job is delivered again.
const EXTEND_INTERVAL_MS = 3000;

const members = process.env.QUORATE_ENDPOINTS?.split(",");
const topic = process.argv[2];
if (!members || !topic) {
  console.error("usage: QUORATE_ENDPOINTS=HOST:PORT,... node worker.mjs TOPIC");
  process.exit(1);
}

let stopping = false;
for (const signal of ["SIGINT", "SIGTERM"]) {
  process.on(signal, () => {
    if (stopping) process.kill(process.pid, "SIGKILL"); // A second signal ends the process.
    stopping = true;
  });
}

const take = { wait_ms: WAIT_MS, ack_within_ms: ACK_WITHIN_MS };
while (!stopping && !process.exitCode) {
  const taken = await call("take?encoding=base64", take);
  for (const job of taken?.messages ?? []) await run(job);
}

// Extends the delivery of a job while the job runs, and then reports its result.
async function run(job) {
  const deliveries = [job.delivery];
  const extend = () => call("extend", { deliveries, ack_within_ms: ACK_WITHIN_MS });
  using _timer = setInterval(extend, EXTEND_INTERVAL_MS);
  try {
    await handle(Buffer.from(job.message, "base64"));
    await call("ack", { deliveries });
  } catch (error) {
    await call("nack", { deliveries, error: String(error), delay_ms: RETRY_DELAY_MS });
  }
}

// Returns undefined after ten failed attempts. After a failure, it uses the next member.
async function call(route, fields) {
  const request = { method: "POST", body: JSON.stringify({ topic, ...fields }) };
  for (let attempt = 0; attempt < 10; attempt++) {
    const member = members[0];
    try {
      const signal = AbortSignal.timeout(5000);
      const response = await fetch(`http://${member}/${route}`, { ...request, signal });
      if ([401, 403, 404].includes(response.status)) process.exitCode = 1; // A retry cannot help.
      if (!response.ok) throw new Error(await response.text());
      return await response.json();
    } catch (error) {
      console.error(`${member}: ${error.cause ?? error}`);
      if (process.exitCode) return;
      if (member === members[0]) members.push(members.shift());
      await sleep(500);
    }
  }
}

// Does the work of one job. Replace it with your own. The message is a Buffer, so read those from
// Python or curl with JSON.parse(message).
async function handle(message) {
  process.stdout.write(await readFile(message));
}
