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

// Yield the readable keys of a range.
async function* keysIn(from, to, options) {
  for (const [low, high] of readable(from, to)) for await (const { kvs } of pages(low, high, options)) yield* kvs;
}

const keysOf = (prefix, options) => keysIn(prefix, endOf(prefix), options);

const isAfter = (revision, other) => BigInt(revision) > BigInt(other);

// One run of a bulk write. All its transactions pass through it, so that it can say what was done however it stops.
class BulkWrite {
  // `verb` is a past participle, such as "renamed". `report` is the dialog's, and `rest` says where a stop leaves the
  // other keys.
  constructor(verb, report, rest = "") {
    Object.assign(this, { verb, report, rest, done: 0, skipped: new Map(), isWriting: false });
  }

  get summary() {
    const skipped = [...this.skipped].map(([reason, count]) => `, ${count.toLocaleString("en")} skipped (${reason})`);
    return `${counted(this.done, "key")} ${this.verb}${skipped.join("")}`;
  }

  skip(reason, count = 1) { if (count > 0) this.skipped.set(reason, (this.skipped.get(reason) ?? 0) + count); }

  // Run a transaction unless the user has cancelled, and return its responses.
  async commit(compare, success, conflict) {
    this.report(this.summary);
    this.isWriting = true;
    const { responses } = await commit(compare, success, conflict);
    this.isWriting = false;
    return responses;
  }

  // Run `work` and return the summary. Any error becomes a Conflict that includes the summary so far.
  async run(work) {
    try {
      await work(this);
    } catch (error) {
      const isUnsure = this.isWriting && isUncertain(error);
      if (!this.done && !isUnsure) throw new Conflict(`Not ${this.verb}: ${error.message}.`);
      const unsure = isUnsure ? ` The next keys may still have been ${this.verb}; check before retrying.` : "";
      throw new Conflict(`${this.summary}, then stopped: ${error.message}.${unsure}${this.rest}`);
    }
    return `${this.summary}.`;
  }
}

const nested = (compare, success, failure = []) => ({ request_txn: { compare: [compare], success: [success], failure } });

// Create the missing keys among `pairs`. If `overwriteUntil` is a revision, also replace the values that were written
// by then, keeping their leases.
async function putAll(bulk, pairs, overwriteUntil) {
  for await (const step of steps(pairs)) {
    const creations = step.map(({ key, value }) => nested(unchanged(key), putting(key, value), [{ request_range: { key: encoded(key) } }]));
    const replacements = [];
    for (const [index, { response_txn: result }] of (await bulk.commit([], creations)).entries()) {
      const { key, value } = step[index], theirs = result.succeeded ? null : pair(result.responses[0].response_range.kvs[0]);
      if (!theirs) bulk.done += 1;
      else if (theirs.value === value) bulk.skip("same value");
      else if (!overwriteUntil) bulk.skip("existing with another value");
      else if (isAfter(theirs.mod_revision, overwriteUntil)) bulk.skip("changed meanwhile");
      else replacements.push(nested(unchanged(key, theirs), putting(key, value, { ignore_lease: true })));
    }
    for (const { response_txn: result } of replacements.length ? await bulk.commit([], replacements) : []) {
      if (result.succeeded) bulk.done += 1; else bulk.skip("changed meanwhile");
    }
  }
}

// Copy the keys that existed at the revision `confirmed`. All are read at one revision, so that the copy is consistent
// and does not include its own writes.
async function copyAll(bulk, from, to, confirmed) {
  const revision = await revisionNow();
  await putAll(bulk, async function* () {
    for await (const kv of keysOf(from, { revision })) {
      if (isAfter(kv.create_revision, confirmed)) bulk.skip("created meanwhile");
      else yield { key: to + kv.key.slice(from.length), value: kv.value };
    }
  }());
}

// Rename the keys that existed at the revision `confirmed`, keeping their current values and leases. A conflict stops
// the operation; earlier batches are not rolled back.
async function renameAll(bulk, from, to, confirmed) {
  const rename = (low, high) => renameRange(bulk, keysIn(low, high), key => to + key.slice(from.length), confirmed);
  let movedWithin = 0;
  if (from.startsWith(to)) {
    // When p/b/ becomes p/, the keys of p/b/b/ take the names of keys in p/b/, so each level must be vacated first.
    const level = from.slice(to.length);
    for (let outer = from; (await countKeys(outer)).count; outer += level) {
      const moved = await rename(outer, outer + level) + await rename(endOf(outer + level), endOf(outer));
      if (outer !== from) movedWithin += moved;
    }
  } else await rename(from, endOf(from));
  bulk.skip(`created meanwhile, and left in ${keyText(from)}`, (await countKeys(from)).count - movedWithin);
}

// Give each of `kvs` the name that `newName` returns for its key, and return their number.
async function renameRange(bulk, kvs, newName, confirmed) {
  const before = bulk.done;
  const existing = async function* () { for await (const kv of kvs) if (!isAfter(kv.create_revision, confirmed)) yield kv; };
  for await (const step of steps(existing())) {
    await bulk.commit(step.flatMap(kv => [unchanged(kv.key, kv), unchanged(newName(kv.key))]),
      step.flatMap(kv => [putting(newName(kv.key), kv.value, kv.lease ? { lease: kv.lease } : {}), deleting(kv.key)]),
      "a key has just changed, or its new name already exists");
    bulk.done += step.length;
  }
  return bulk.done - before;
}

// Delete a folder if no key in it was written after the revision `confirmed`. etcd loads all values that a transaction
// compares, so each transaction covers one page of keys. All pages are checked before the first is deleted.
async function deleteAll(bulk, prefix, confirmed) {
  const conflict = "some keys have changed since this dialog opened. Review them and try again", parts = [];
  let from = prefix;
  for await (const { kvs, more, revision } of pages(prefix, endOf(prefix), { keys_only: true })) {
    // The revision falls if the store is restored from a backup.
    if (isAfter(confirmed, revision) || kvs.some(kv => isAfter(kv.mod_revision, confirmed))) throw new Conflict(conflict);
    const to = more ? kvs[kvs.length - 1].key + "\0" : endOf(prefix), { key, range_end } = rangeOf(from, to);
    parts.push({ key, range_end });
    from = to;
    bulk.report("Checking for changes");
  }
  for (const part of parts) {
    const unseen = { ...part, target: "MOD", result: "LESS", mod_revision: String(BigInt(confirmed) + 1n) };
    const [response] = await bulk.commit([unseen], [{ request_delete_range: part }], conflict);
    bulk.done += Number(response.response_delete_range.deleted ?? 0);
  }
}
