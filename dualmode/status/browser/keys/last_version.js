"use strict";
// The last version of a key that does not exist. A key can live for a single revision, so only reading every later
// revision proves that a version was the last. A watch cannot replace that: etcd does not mark the end of its history.

// A search reads every revision with this many requests, from the newest. It only samples older revisions.
const CHECKING_REQUESTS = 20;
// After its first search, an open panel reads this many further revisions.
const FOLLOWED_REVISIONS = 2000n;

const later = (revision, other) => revision > other ? revision : other;

class LastVersion {
  // `kv` is the newest version found up to the revision `searchedTo`. `doubt` says why a later one may have been
  // missed, or is empty. `failure` is the message of the latest search if that has failed. `onChange` is called when
  // a search has changed any of them.
  constructor(key, onChange) {
    Object.assign(this, { key, onChange });
    this.saw(null, 1);
  }

  // Record the key's state at a revision. Revision 1 has no keys.
  saw(kv, revision) { Object.assign(this, { kv, searchedTo: BigInt(revision), followsTo: null, doubt: "", failure: "", search: null }); }

  get hasSearched() { return this.followsTo !== null; }

  // Search the revisions since the last search, up to one at which the key does not exist.
  async missedAt(revision) {
    const gone = BigInt(revision);
    if (this.search) return repeatQueriesAt(0);
    if (gone < this.searchedTo) this.saw(null, 1); // A serializable read has reached a member that lags.
    if (this.hasSearched && gone > this.followsTo) return this.record({ doubt: this.doubt || `the revisions after ${this.searchedTo} were not read`, failure: "" });
    const search = this.search = newestVersion(this.key, this.searchedTo + 1n, gone).catch(error => ({ failure: error.message }));
    const { kv, doubt, failure = "" } = await search;
    if (search !== this.search) return;
    this.search = null;
    if (failure) {
      repeatQueriesAt(performance.now() + REST_MILLISECONDS);
      return this.record({ failure });
    }
    this.searchedTo = gone;
    this.record({ kv: kv ?? this.kv, doubt: kv ? doubt : this.doubt || doubt, failure, followsTo: this.followsTo ?? gone + FOLLOWED_REVISIONS });
  }

  record(changes) {
    const isNew = Object.keys(changes).some(name => changes[name] !== this[name]);
    Object.assign(this, changes);
    if (isNew) this.onChange();
  }
}

// Return {kv, doubt} for the newest version of a key from the revision `first` until `gone`, at which it does not exist.
async function newestVersion(key, first, gone) {
  const oldest = await oldestRevision(key, first, gone);
  for (let requests = 0; gone > oldest && requests < CHECKING_REQUESTS; requests += 1) {
    const low = later(oldest, gone - BigInt(live.areTransactionsServed ? live.most : 1)), there = await newestRevisionWith(key, low, gone);
    if (there) return { kv: await getKey(key, { revision: String(there) }), doubt: "" };
    gone = low;
  }
  if (gone > oldest) return { kv: await sampledVersion(key, oldest, gone), doubt: `the revisions before ${gone} were only sampled` };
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
