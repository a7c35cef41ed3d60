"use strict";
// Export and import of a folder as JSON: {"keys": [{"key": "a/b", "value": "text"}, ...]}. Binary data goes in
// key_base64 and value_base64. Import also reads the output of `etcdctl get --prefix -w json`.

const field = (name, bytes) => asText(bytes) === null ? { [name + "_base64"]: encoded(bytes) } : { [name]: asText(bytes) };

// All keys are read at one revision, so that the export is consistent.
async function exportFolder(prefix) {
  const parts = [];
  showDialog({
    title: `Export ${keyText(prefix) || "all keys"}`, action: "Export", text: "Keys and values are saved to one JSON file. Leases are not exported.", describeError: error => `${capital(error.message)}.`,
    async act(_, report) {
      const revision = await revisionNow();
      for await (const kv of keysOf(prefix, { revision })) {
        parts.push(JSON.stringify({ ...field("key", kv.key), ...field("value", kv.value) }));
        if (parts.length % STEP_KEYS === 0) report(counted(parts.length, "key"));
      }
      const text = `{"revision": "${revision}", "keys": [\n${parts.join(",\n")}\n]}\n`;
      const address = URL.createObjectURL(new Blob([text], { type: "application/json" }));
      element("a", { href: address, download: `${keyText(prefix).replace(/[^\w.-]+/g, "-").replace(/^-|-$/g, "") || "keys"}.json` }).click();
      setTimeout(() => URL.revokeObjectURL(address), 60_000);
    },
  });
}

function pairsOf(text) {
  const file = JSON.parse(text);
  if (file.kvs) return file.kvs.map(kv => ({ key: decoded(kv.key), value: decoded(kv.value) }));
  const bytes = (entry, name) => {
    if (name + "_base64" in entry) return decoded(entry[name + "_base64"]);
    if (typeof entry[name] !== "string") throw new TypeError(`${name} is not a string`);
    return fromText(entry[name]);
  };
  return file.keys.map(entry => ({ key: bytes(entry, "key"), value: bytes(entry, "value") }));
}

function askToImport(prefix) {
  const KEEP = "skip", WRITE = "overwrite";
  showDialog({
    title: `Import into ${keyText(prefix) || "all keys"}`, action: "Import",
    text: "Choose a file exported from this page, or the output of etcdctl get --prefix -w json. Only keys in this folder are imported.",
    fields: [{ name: "file", label: "File", type: "file" }, { name: "existing", label: "Existing keys", choices: [KEEP, WRITE] }],
    async act({ file, existing }, report) {
      let pairs;
      try { pairs = pairsOf(await file.text()); } catch { throw new Conflict("This file is not in a supported format."); }
      const within = pairs.filter(({ key }) => key.startsWith(prefix));
      if (!within.length) throw new Conflict(`None of its ${counted(pairs.length, "key")} begins with ${keyText(prefix)}.`);
      const { written, left } = await putAll(within, existing === WRITE, report);
      await followNow();
      notify(`${counted(written, "key")} written, ${left} skipped${pairs.length > within.length ? `, ${pairs.length - within.length} outside this folder ignored` : ""}.`);
    },
  });
}
