"use strict";
// A key's history, newest first. Each version is read at the revision just before its successor.

const VERSIONS = 10;

class Versions {
  // `onChoose` is called with the version that the user selects.
  constructor(onChoose) {
    Object.assign(this, { onChoose, wanted: VERSIONS, items: new Map(), before: new Map(), newest: null, isOver: false });
    this.list = element("ol");
    this.rest = element("p", { className: "quiet" });
    this.place = element("section", {}, element("h3", {}, "History"), this.list, this.rest);
  }

  // Show the history up to `kv`. If it directly follows the previous newest version, no request is needed.
  async begin(kv) {
    const last = this.newest, isNext = last && BigInt(kv.version) === BigInt(last.version) + 1n && kv.create_revision === last.create_revision;
    if (isNext || (last && kv.version === "1" && kv !== last)) this.before.set(kv.mod_revision, last);
    this.newest = kv;
    const shown = [kv];
    try {
      while (shown.length < this.wanted && this.hasBefore(kv)) {
        kv = await this.previous(kv);
        shown.push(kv);
        if (this.isOver || this.newest !== shown[0]) return;
      }
      this.rest.replaceChildren(...(this.hasBefore(kv) ? [button("Older versions", () => this.more())] : []));
    } catch (error) { this.rest.textContent = /compacted/.test(error.message) ? "Earlier versions have been compacted." : capital(error.message); }
    arrange(this.list, shown.map(it => this.item(it)));
  }

  more() {
    this.wanted += VERSIONS;
    return this.begin(this.newest);
  }

  // Version 1 has a predecessor only if this page saw the earlier key being deleted.
  hasBefore(kv) { return kv.version !== "1" || this.before.has(kv.mod_revision); }

  async previous(kv) {
    if (!this.before.has(kv.mod_revision)) {
      this.before.set(kv.mod_revision, await getKey(kv.key, { revision: String(BigInt(kv.mod_revision) - 1n) }));
    }
    return this.before.get(kv.mod_revision);
  }

  item(kv) {
    if (!this.items.has(kv.mod_revision)) {
      const text = `Revision ${kv.mod_revision}: version ${kv.version}, ${size(kv.value.length)}`;
      this.items.set(kv.mod_revision, element("li", {}, button(text, () => this.onChoose(kv))));
    }
    return this.items.get(kv.mod_revision);
  }

  mark(kv) {
    for (const [revision, item] of this.items) item.firstChild.setAttribute("aria-pressed", String(revision === kv?.mod_revision));
  }
}

// Find the last version of a key that does not exist at `revision`. Search backwards in doubling steps until the key
// exists or the history is compacted, then bisect. A key that existed for less than one step may be missed.
async function lastVersion(key, revision) {
  const at = async it => it > 0n ? getKey(key, { revision: String(it) }) : Promise.reject(new ServerError(400, "compacted"));
  let gone = BigInt(revision), step = 1n, isGrowing = true, there, kv;
  while (!kv) {
    if (!step) return null;
    try {
      there = gone - step;
      kv = await at(there);
      if (!kv) { gone = there; if (isGrowing) step *= 2n; }
    } catch (error) {
      if (!/compacted/.test(error.message)) throw error;
      isGrowing = false;
      step /= 2n;
    }
  }
  while (gone - there > 1n) {
    const middle = (gone + there) / 2n, between = await at(middle);
    if (between) { kv = between; there = middle; } else gone = middle;
  }
  return kv;
}
