"use strict";
// The last version of a key that does not exist. A key can live for a single revision, so only reading every later
// revision proves that a version was the last. A watch cannot replace that: etcd does not mark the end of its history.

// So many revisions are all read, from the newest. Older ones are only sampled.
const CHECKED_REVISIONS = 2000n, CHECKED_AT_ONCE = 100n;

const later = (revision, other) => revision > other ? revision : other;

class LastVersion {
  // `kv` is the newest version found up to the revision `searchedTo`. `doubt` says why a later one may have been
  // missed, or is empty. `onChange` is called after a search.
  constructor(key, onChange) {
    Object.assign(this, { key, onChange, search: null });
    this.saw(null, 1);
  }

  // Record the key's state at a revision. Revision 1 has no keys.
  saw(kv, revision) { Object.assign(this, { kv, searchedTo: BigInt(revision), doubt: "", search: null, isKnown: false }); }

  // Search the revisions since the last call, up to one at which the key does not exist.
  async missedAt(revision) {
    if (this.search) return repeatQueriesAt(0);
    if (BigInt(revision) < this.searchedTo) this.saw(null, 1); // The store was restored.
    const search = this.search = newestVersion(this.key, this.searchedTo + 1n, BigInt(revision));
    const { kv, doubt } = await search.catch(error => ({ doubt: `the search failed: ${error.message}` }));
    if (search !== this.search) return;
    const found = kv ? { kv, doubt } : { doubt: this.doubt || doubt }, hasChanged = !this.isKnown || kv || found.doubt !== this.doubt;
    Object.assign(this, found, { searchedTo: BigInt(revision), search: null, isKnown: true });
    if (hasChanged) this.onChange();
  }
}

// Return {kv, doubt} for the newest version of a key from the revision `first` until `gone`, at which it does not exist.
async function newestVersion(key, first, gone) {
  const oldest = await oldestRevision(key, first, gone), checked = later(oldest, gone - CHECKED_REVISIONS);
  for (let high = gone; high > checked; high -= CHECKED_AT_ONCE) {
    const there = await newestRevisionWith(key, later(checked, high - CHECKED_AT_ONCE), high);
    if (there) return { kv: await getKey(key, { revision: String(there) }), doubt: "" };
  }
  if (checked > oldest) return { kv: await sampledVersion(key, oldest, checked), doubt: `the revisions before ${checked} were only sampled` };
  return { doubt: oldest > first ? `the revisions before ${oldest} have been compacted` : "" };
}

// Return the newest revision from `low` until `high` at which the key exists, or null.
async function newestRevisionWith(key, low, high) {
  const queries = [];
  let newest = null;
  for (let revision = low; revision < high; revision += 1n) {
    queries.push({
      range: rangeOf(key, "", { count_only: true, revision: String(revision) }),
      onResult: ({ count }) => { if (count) newest = revision; },
      onDenied: () => { throw new Error("permission denied"); },
    });
  }
  await runQueries(queries);
  return newest;
}

// Go back from `gone` in doubling steps until the key exists, and then bisect for a revision at which it was deleted.
async function sampledVersion(key, oldest, gone) {
  const at = revision => getKey(key, { revision: String(revision) });
  let kv, there = gone;
  for (let step = 1n; !kv && there > oldest; step *= 2n) {
    [gone, there] = [there, later(oldest, there - step)];
    kv = await at(there);
  }
  while (kv && gone - there > 1n) {
    const middle = (gone + there) / 2n, between = await at(middle);
    if (between) [kv, there] = [between, middle]; else gone = middle;
  }
  return kv;
}
