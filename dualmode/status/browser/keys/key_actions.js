"use strict";
// Creating, copying, renaming and deleting single keys, without overwriting or deleting concurrent changes.

const taken = name => `The key ${name} already exists, or the source key has changed. Nothing was written.`;

// Convert a typed name to a key. If the original key is binary, \x00 escapes are decoded.
const typedKey = (typed, like = "") => asText(like) === null
  ? fromText(typed).replace(/\\x([0-9a-f]{2})/g, (_, hex) => String.fromCharCode(parseInt(hex, 16))) : fromText(typed);

function askForKey(folder) {
  const fields = [{ name: "key", label: "Name", value: keyText(folder) }, { name: "value", label: "Value", isLong: true }];
  showDialog({
    title: "New key", fields, action: "Create",
    async act({ key, value }) {
      const name = typedKey(key, folder);
      await commit([unchanged(name)], [putting(name, fromText(value))], taken(key));
      arrive(name, false);
    },
  });
}

function askForName(kv, isMove) {
  const fields = [{ name: "key", label: "New name", value: keyText(kv.key) }];
  showDialog({
    title: `${isMove ? "Rename" : "Copy"} ${keyText(kv.key)}`, fields, action: isMove ? "Rename" : "Copy",
    text: kv.lease ? (isMove ? "The key stays attached to its lease." : "The copy will not be attached to a lease.") : "",
    async act({ key }) {
      const name = typedKey(key, kv.key), more = isMove && kv.lease ? { lease: kv.lease } : {};
      await commit([...asSeen(kv.key, kv), unchanged(name)], [putting(name, kv.value, more), ...(isMove ? [deleting(kv.key)] : [])], taken(key));
      arrive(name, false);
    },
  });
}

function askToDelete(kv) {
  showDialog({
    title: `Delete ${keyText(kv.key)}?`, action: "Delete", isDangerous: true,
    async act() {
      await commit(asSeen(kv.key, kv), [deleting(kv.key)], "Not deleted: another client has changed this key.");
      showWritten();
    },
  });
}

// Select a key or folder that has just been written.
async function arrive(key, isFolder) {
  await showWritten();
  choose(key, isFolder);
}
