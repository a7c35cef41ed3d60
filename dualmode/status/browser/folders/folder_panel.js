"use strict";
// The panel for a folder: its key count, and the actions on all its keys.

const SAMPLE = 5;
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

// Return the number of readable keys in a folder, and the revision at which they were counted.
async function countKeys(prefix) {
  let count = 0, revision;
  for (const [low, high] of readable(prefix, endOf(prefix))) {
    const result = await range(low, high, { count_only: true, revision });
    count += result.count;
    revision ??= result.revision;
  }
  return { count, revision };
}

// Return a sentence for a dialog if the user's roles hide a part of the folder.
function unreadableNote(prefix) {
  const [low, high] = readable(prefix, endOf(prefix))[0] ?? [];
  return low === prefix && high === endOf(prefix) ? "" : " Keys that your roles do not let you read are left out.";
}

const stepsNote = (count, stepKeys) => count > stepKeys
  ? ` Keys are processed ${stepKeys.toLocaleString("en")} at a time, so other clients may see a partial result.` : "";

// Convert a typed folder name to a prefix, adding the trailing slash if it is missing.
const typedFolder = (typed, like) => typedKey(typed.endsWith("/") ? typed : typed + "/", like);

async function askToMove(prefix, isMove) {
  const { count, revision } = await countKeys(prefix);
  showDialog({
    title: `${isMove ? "Rename" : "Copy"} ${keyText(prefix)}`, action: isMove ? "Rename" : "Copy",
    text: `${counted(count, "key")}.${stepsNote(count, STEP_KEYS)} Existing keys are not overwritten.${unreadableNote(prefix)}`,
    fields: [{ name: "folder", label: "New name of the folder", value: keyText(prefix) }],
    async act({ folder }, report) {
      if (!folder.trim()) throw new Conflict("The new name is empty. Nothing was written.");
      const to = typedFolder(folder, prefix);
      if (to.startsWith(prefix)) throw new Conflict("The destination is inside the source folder. Nothing was written.");
      const summary = isMove
        ? await new BulkWrite("renamed", report, ` The other keys are still in ${keyText(prefix)}.`).run(bulk => renameAll(bulk, prefix, to, revision))
        : await new BulkWrite("copied", report).run(bulk => copyAll(bulk, prefix, to, revision));
      await arrive(to, true);
      return summary + unreadableNote(prefix);
    },
  });
}

async function askToDeleteFolder(prefix) {
  const { count, kvs, revision } = await range(prefix, endOf(prefix), { limit: SAMPLE, keys_only: true });
  const names = kvs.map(kv => element("li", { className: "key" }, keyText(kv.key)));
  const more = count > SAMPLE ? [element("li", { className: "quiet" }, `and ${counted(count - SAMPLE, "more", "more")}`)] : [];
  showDialog({
    title: `Delete ${counted(count, "key")} in ${keyText(prefix)}?`, text: [element("ul", {}, ...names, ...more), stepsNote(count, PAGE_KEYS)],
    action: `Delete ${counted(count, "key")}`, isDangerous: true,
    async act(_, report) {
      const summary = await new BulkWrite("deleted", report).run(bulk => deleteAll(bulk, prefix, revision));
      await showWritten();
      return summary;
    },
  });
}
