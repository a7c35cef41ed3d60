"use strict";
// Bulk writes, split into transactions that fit the server's limits. Each transaction is atomic.

const STEP_KEYS = 40, STEP_BYTES = 500_000;

// Group key-value pairs into batches.
async function* steps(pairs) {
  let step = [], bytes = 0;
  for await (const pair of pairs) {
    const weight = pair.key.length + pair.value.length;
    if (step.length && (step.length === STEP_KEYS || bytes + weight > STEP_BYTES)) { yield step; step = []; bytes = 0; }
    step.push(pair);
    bytes += weight;
  }
  if (step.length) yield step;
}

// Yield all readable keys in a folder. Reading at a fixed revision keeps a bulk operation from seeing its own writes.
async function* keysOf(prefix, options) {
  for (const [low, high] of readable(prefix, endOf(prefix))) for await (const { kvs } of pages(low, high, options)) yield* kvs;
}

// Return a handler that adds the progress so far to an error.
const stoppedAfter = (count, what) => error => {
  throw error instanceof Conflict || !count ? error : new Conflict(`${counted(count, "key")} ${what}, then stopped. ${describeWriteError(error)}`);
};

// Write the pairs, skipping existing keys unless `isForced`. Return the numbers written and skipped.
async function putAll(pairs, isForced, report) {
  let written = 0, left = 0;
  for await (const step of steps(pairs)) {
    const success = step.map(({ key, value }) => isForced ? putting(key, value)
      : { request_txn: { compare: [unchanged(key)], success: [putting(key, value)] } });
    const { responses } = await call("kv/txn", { success }).catch(stoppedAfter(written, "written"));
    const done = responses.filter(it => isForced || it.response_txn?.succeeded).length;
    written += done;
    left += step.length - done;
    report(`${counted(written, "key")} written`);
  }
  return { written, left };
}

// Rename keys, keeping their values and leases. A conflict stops the operation; earlier batches are not rolled back.
async function renameAll(from, to, report) {
  let moved = 0;
  for await (const step of steps(keysOf(from, { revision: await revisionNow() }))) {
    const names = step.map(kv => to + kv.key.slice(from.length));
    const success = step.flatMap((kv, index) => [putting(names[index], kv.value, kv.lease ? { lease: kv.lease } : {}), deleting(kv.key)]);
    await commit(step.flatMap((kv, index) => [unchanged(kv.key, kv), unchanged(names[index])]), success,
      `${counted(moved, "key")} renamed, then stopped: a key in the next batch has changed, or its new name already exists.`)
      .catch(stoppedAfter(moved, "renamed"));
    moved += step.length;
    report(`${counted(moved, "key")} renamed`);
  }
}
