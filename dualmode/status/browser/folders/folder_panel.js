"use strict";
// The panel for a folder: its key count, and the actions on all its keys.

const SAMPLE = 5, COMPARED_KEYS = 1000;
// A proxy may lead to etcd members, which scan every key that they count.
const COUNT_REST_MILLISECONDS = isProxy ? 10_000 : 0;

class FolderPanel {
  constructor(prefix) {
    Object.assign(this, { key: prefix, countAgainAt: 0 });
    this.facts = element("p", { className: "quiet" });
    const changes = [button("New key …", () => askForKey(prefix)), button("Import …", () => askToImport(prefix))];
    const moves = [button("Copy to …", () => askToMove(prefix, false)), button("Rename …", () => askToMove(prefix, true)), button("Delete …", () => askToDeleteFolder(prefix))];
    this.place = element("article", {}, element("h3", { className: "key" }, keyText(prefix) || "All keys"), this.facts,
      element("div", { className: "row" }, button("Search this folder", () => search.within(prefix)), button("Export …", () => exportFolder(prefix)),
        ...(mayWrite ? [...changes, ...(prefix ? moves : [])] : [])));
  }

  leave() { /* nothing to stop */ }

  queries() {
    if (performance.now() < this.countAgainAt) {
      repeatQueriesAt(this.countAgainAt);
      if (this.countedAt) this.facts.textContent = `${counted(this.count, "key")} at ${this.countedAt}`;
      return [];
    }
    this.countAgainAt = performance.now() + COUNT_REST_MILLISECONDS;
    const intervals = readable(this.key, endOf(this.key));
    let sum = 0;
    if (!intervals.length) this.facts.textContent = "Your roles do not grant access to these keys.";
    return intervals.map(([low, high]) => ({
      range: rangeOf(low, high, { count_only: true }),
      onResult: ({ count }) => {
        Object.assign(this, { count: sum += count, countedAt: timeNow() });
        this.facts.textContent = counted(this.count, "key");
      },
      onDenied: () => { this.facts.textContent = "Permission denied."; },
    }));
  }
}

async function countKeys(prefix) {
  const counts = await Promise.all(readable(prefix, endOf(prefix)).map(([low, high]) => range(low, high, { count_only: true })));
  return counts.reduce((sum, { count }) => sum + count, 0);
}

// Convert a typed folder name to a prefix, adding the trailing slash if it is missing.
const typedFolder = (typed, like) => typedKey(typed.endsWith("/") ? typed : typed + "/", like);

async function askToMove(prefix, isMove) {
  const count = await countKeys(prefix), inSteps = count > STEP_KEYS ? ` Keys are processed ${STEP_KEYS} at a time, so other clients may see a partial result.` : "";
  showDialog({
    title: `${isMove ? "Rename" : "Copy"} ${keyText(prefix)}`, action: isMove ? "Rename" : "Copy",
    text: `${counted(count, "key")}.${inSteps} Existing keys are not overwritten.`,
    fields: [{ name: "folder", label: "New name of the folder", value: keyText(prefix) }],
    async act({ folder }, report) {
      const to = typedFolder(folder, prefix);
      if (to.startsWith(prefix)) throw new Conflict("The destination is inside the source folder. Nothing was written.");
      if (isMove) await renameAll(prefix, to, report); else {
        const revision = await revisionNow();
        const renamed = async function* () { for await (const kv of keysOf(prefix, { revision })) yield { key: to + kv.key.slice(prefix.length), value: kv.value }; };
        await putAll(renamed(), false, report);
      }
      await followNow();
      choose(to, true);
    },
  });
}

// Delete a folder only if its keys are unchanged since the prompt. That check is skipped above COMPARED_KEYS keys.
async function askToDeleteFolder(prefix) {
  const [count, sample] = await Promise.all([countKeys(prefix), range(prefix, endOf(prefix), { limit: SAMPLE, keys_only: true })]);
  const names = sample.kvs.map(kv => element("li", { className: "key" }, keyText(kv.key)));
  const more = count > SAMPLE ? [element("li", { className: "quiet" }, `and ${counted(count - SAMPLE, "more", "more")}`)] : [];
  const interval = { key: encoded(prefix), range_end: rangeOf(prefix, endOf(prefix)).range_end };
  const unseen = { ...interval, target: "MOD", result: "LESS", mod_revision: String(BigInt(sample.revision) + 1n) };
  showDialog({
    title: `Delete ${counted(count, "key")} in ${keyText(prefix)}?`, text: element("ul", {}, ...names, ...more),
    action: `Delete ${counted(count, "key")}`, isDangerous: true,
    async act() {
      if (count > COMPARED_KEYS) await call("kv/deleterange", interval);
      else await commit([unseen], [{ request_delete_range: interval }], "Not deleted: some keys have changed since this dialog opened. Review them and try again.");
      await followNow();
    },
  });
}
