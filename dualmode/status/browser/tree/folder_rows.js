"use strict";
// Lists the rows of a folder, which is a key prefix that ends in a slash. Subfolders are skipped rather than scanned,
// so the cost depends on the rows shown and not on the number of keys.

const ROWS = 100;

// Return the row under `prefix` for `key`: the key itself, or its subfolder. `end` is the first key after that row.
function rowOf(prefix, key) {
  const isRooted = !prefix && key[0] === "/"; // "/registry/pods" is in the top-level folder "/registry/"
  const slash = key.indexOf("/", prefix.length + Number(isRooted));
  if (slash < 0) return { key, isFolder: false, end: key + "\0" };
  const folder = key.slice(0, slash + 1);
  return { key: folder, isFolder: true, end: endOf(folder) };
}

// Return {rows, next} with at most `limit` rows between `from` and `to`. `next` is the following key, or "" at the end.
async function listRows(prefix, from, to, limit) {
  const rows = [];
  for (const [low, high] of readable(from, to)) {
    let behind = low;
    while (behind < high) {
      const page = await range(behind, high, { limit: ROWS + 1, keys_only: true });
      for (const { key } of page.kvs) {
        if (key < behind) continue;
        const row = rowOf(prefix, key);
        behind = row.end;
        if (row.key === rows[rows.length - 1]?.key) continue; // two readable ranges in the same folder
        if (rows.length === limit) return { rows, next: key };
        rows.push(row);
      }
      if (!page.more) break;
    }
  }
  return { rows, next: "" };
}

// The rows of one folder, kept in sync with the store.
class FolderRows {
  constructor(prefix, end) {
    Object.assign(this, { prefix, end, rows: [], next: "", isKnown: false, pendingLoad: null });
  }

  // Load the next rows. Concurrent calls share one request.
  more() {
    this.pendingLoad ??= listRows(this.prefix, this.next || this.prefix, this.end, ROWS)
      .then(({ rows, next }) => Object.assign(this, { rows: this.rows.concat(rows), next, isKnown: true }))
      .finally(() => { this.pendingLoad = null; });
    return this.pendingLoad;
  }

  // Return one query per subfolder, to check that it still has a key, and one for the keys between subfolders.
  queries(onChange) {
    const queries = [], shownEnd = this.next || this.end;
    let from = this.prefix, between = [];
    for (const row of this.rows) {
      if (!row.isFolder) { between.push(row); continue; }
      this.queryBetween(queries, from, row.key, between, onChange);
      this.queryRange(queries, row.key, row.end, 1, ({ kvs }) => kvs.length || this.replace(row.key, row.end, onChange));
      from = row.end;
      between = [];
    }
    this.queryBetween(queries, from, shownEnd, between, onChange);
    return queries;
  }

  queryBetween(queries, from, to, rows, onChange) {
    const some = rows.slice(0, session.mostKeys), others = rows.slice(some.length), end = others[0]?.key ?? to;
    this.queryRange(queries, from, end, some.length || 1, ({ kvs, more }, low, high) => {
      const expected = some.filter(row => row.key >= low && row.key < high);
      const isSame = !more && kvs.length === expected.length && kvs.every((kv, index) => kv.key === expected[index].key);
      return isSame || this.replace(low, high, onChange);
    });
    if (others.length) this.queryBetween(queries, end, to, others, onChange);
  }

  queryRange(queries, from, to, limit, onResult) {
    for (const [low, high] of readable(from, to)) {
      queries.push({ range: rangeOf(low, high, { limit, keys_only: true }), onResult: result => onResult(result, low, high), onDenied: () => { access.learnAgainAt = 0; } });
    }
  }

  // Reload the rows of a range in which keys were created or deleted.
  async replace(from, to, onChange) {
    if (this.next && from >= this.next) return; // An earlier range has filled the list.
    const { rows, next } = await listRows(this.prefix, from, to, ROWS);
    const before = this.rows.filter(row => row.key < from), behind = this.rows.filter(row => row.key >= to);
    this.rows = [...before, ...rows, ...(next ? [] : behind)];
    if (next) this.next = next;
    if (!this.rows.length && this.next) await this.more();
    onChange();
  }
}
