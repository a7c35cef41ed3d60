"use strict";
// Conditional writes, which succeed only if the key is still as the user saw it.

const mayWrite = document.body.dataset.writes === "true";

// A comparison that the key is unchanged since `kv` was read, or still absent if `kv` is empty.
const unchanged = (key, kv) => kv
  ? { key: encoded(key), target: "MOD", mod_revision: kv.mod_revision }
  : { key: encoded(key), target: "VERSION", version: "0" };

// Revisions can repeat after a restore, so values up to this size are compared too.
const COMPARED_BYTES = 100_000;
const asSeen = (key, kv) => [unchanged(key, kv),
  ...(kv && kv.value.length <= COMPARED_BYTES ? [{ key: encoded(key), target: "VALUE", value: encoded(kv.value) }] : [])];

const putting = (key, value, more = {}) => ({ request_put: { key: encoded(key), value: encoded(value), ...more } });
const deleting = key => ({ request_delete_range: { key: encoded(key) } });

class Conflict extends Error {}

// Run a transaction. Throw Conflict with the message `conflict` if a comparison fails.
async function commit(compare, success, conflict) {
  const result = await call("kv/txn", { compare, success });
  if (!result.succeeded) throw new Conflict(conflict);
  return result;
}

// Errors after which a write may still have been applied.
const UNCERTAIN = /timed out|leader changed|server stopped|deadline exceeded/;

function describeWriteError(error) {
  if (error instanceof NoResponse || UNCERTAIN.test(error.message)) return `${capital(error.message)}. The write may still have been applied; check before retrying.`;
  if (error instanceof Conflict) return error.message;
  return `Not written: ${error.message}.`;
}

const capital = text => text[0].toUpperCase() + text.slice(1);
