"use strict";
// Renames the keys of the folder `from` that existed at the revision `confirmed`, keeping their current values and
// leases. A conflict stops an attempt, without a rollback, and the next attempt continues it.

class FolderRename {
  // `arrivals` are the new names, given in any attempt, that are in the folder itself.
  constructor(from, confirmed) { Object.assign(this, { from, confirmed, arrivals: new Set() }); }

  isToMove(kv) { return kv.key.startsWith(this.from) && !isAfter(kv.create_revision, this.confirmed); }

  async attempt(bulk, to) {
    const { from } = this, newName = key => to + key.slice(from.length);
    const move = (low, high) => this.moveRange(bulk, low, high, newName);
    await this.checkNames(bulk, newName);
    if (from.startsWith(to)) {
      // When p/b/ becomes p/, the keys of p/b/b/ take the names of keys in p/b/, so each level must be vacated first.
      const level = from.slice(to.length);
      for (let outer = from; (await countKeys(outer)).count; outer += level) {
        await move(outer, outer + level);
        await move(endOf(outer + level), endOf(outer));
      }
    } else await move(from, endOf(from));
    for await (const { key } of keysOf(from, { keys_only: true })) if (!this.arrivals.has(key)) bulk.skip(`created meanwhile, and left in ${keyText(from)}`);
  }

  // Throw if a new name is not free and will not be vacated.
  async checkNames(bulk, newName) {
    for await (const { kvs } of pagesIn(this.from, endOf(this.from), { keys_only: true })) {
      bulk.dialog.report("Checking the new names");
      const names = kvs.filter(kv => this.isToMove(kv)).map(kv => newName(kv.key)), wanted = new Set(names);
      if (!names.length) continue;
      const hidden = names.find(name => !mayRead(name));
      if (hidden) throw new Conflict(`your roles do not grant access to ${keyText(hidden)}`);
      for await (const kv of keysIn(names[0], names.at(-1) + "\0", { keys_only: true })) {
        if (wanted.has(kv.key) && !this.isToMove(kv)) throw new Conflict(`the key ${keyText(kv.key)} already exists`);
      }
    }
  }

  async* keysToMove(low, high) { for await (const kv of keysIn(low, high)) if (this.isToMove(kv)) yield kv; }

  async moveRange(bulk, low, high, newName) {
    for await (const step of steps(this.keysToMove(low, high))) {
      for (const name of step.map(kv => newName(kv.key))) if (name.startsWith(this.from)) this.arrivals.add(name);
      await bulk.commit(step.flatMap(kv => [unchanged(kv.key, kv), unchanged(newName(kv.key))]),
        step.flatMap(kv => [putting(newName(kv.key), kv.value, kv.lease ? { lease: kv.lease } : {}), deleting(kv.key)]),
        "another client has just changed a key or taken its new name");
      bulk.done += step.length;
    }
  }
}
