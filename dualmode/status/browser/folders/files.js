"use strict";
// Export and import of a folder as JSON: {"keys": [{"key": "a/b", "value": "text"}, ...]}. Binary data goes in
// key_base64 and value_base64. Import also reads the output of `etcdctl get --prefix -w json`.

const field = (name, bytes) => asText(bytes) === null ? { [name + "_base64"]: encoded(bytes) } : { [name]: asText(bytes) };

// All keys are read at one revision, so that the export is consistent.
async function exportFolder(prefix) {
  showDialog({
    title: `Export ${keyText(prefix) || "all keys"}`, action: "Export", describeError: error => `Not exported: ${error.message}.`,
    text: `Keys and values are saved to one JSON file.${unreadableNote(prefix)}`, fields: [LEASED_KEYS_FIELD], shows: readable(prefix, endOf(prefix)),
    async act({ leased }, dialog) {
      const revision = await revisionNow(), parts = [];
      let leftOut = 0;
      for await (const { kvs } of pagesIn(prefix, endOf(prefix), { revision })) {
        for (const kv of kvs) if (isLeftOut(kv, leased)) leftOut += 1; else parts.push(JSON.stringify({ ...field("key", kv.key), ...field("value", kv.value) }));
        dialog.report(counted(parts.length, "key"));
      }
      const text = `{"revision": "${revision}", "keys": [\n${parts.join(",\n")}\n]}\n`;
      const address = URL.createObjectURL(new Blob([text], { type: "application/json" }));
      element("a", { href: address, download: `${keyText(prefix).replace(/[^\w.-]+/g, "-").replace(/^-|-$/g, "") || "keys"}.json` }).click();
      setTimeout(() => URL.revokeObjectURL(address), 60_000);
      return `${counted(parts.length, "key")} exported${leftOut ? `, ${leftOut.toLocaleString("en")} skipped (${LEASED})` : ""}.`;
    },
  });
}

// Just below the longest string that Chromium can hold.
const IMPORT_BYTES = 500_000_000;

const refusedImport = cause => new Conflict(`Nothing was imported: ${cause}.`);

// Windows PowerShell redirects output as UTF-16 with a byte order mark. Any other encoding could only be guessed.
async function readImport(file) {
  if (!file) throw refusedImport("no file was chosen");
  if (file.size > IMPORT_BYTES) throw refusedImport(`the file is larger than ${size(IMPORT_BYTES)}. Use dualmode ctl import`);
  const bytes = new Uint8Array(await file.arrayBuffer().catch(() => { throw refusedImport("the file cannot be read. If it has changed, choose it again"); }));
  const encoding = { "255,254": "UTF-16LE", "254,255": "UTF-16BE" }[bytes.subarray(0, 2).join()] ?? "UTF-8";
  try {
    return new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch { throw refusedImport(`the file is not valid ${encoding}. Save it as UTF-8`); }
}

// Return the bytes of a field. `place` names its entry for errors.
function importedBytes(entry, name, isBase64, place) {
  const text = entry[name], refused = flaw => refusedImport(`"${name}" of ${place} ${flaw}`);
  if (typeof text !== "string") throw refused(text === undefined ? "is missing" : "is not a string");
  if (/\p{Surrogate}/u.test(text)) throw refused("has half of a surrogate pair, which is not valid text");
  if (!isBase64) return fromText(text);
  try { return decoded(text); } catch { throw refused("is not valid base64"); }
}

function pairsOf(text) {
  let file;
  try { file = JSON.parse(text); } catch (error) { throw refusedImport(`the file is not valid JSON (${error.message})`); }
  if (file?.kvs && file.keys) throw refusedImport('the file has both "keys" and "kvs"');
  const entries = file?.kvs ?? file?.keys ?? (file?.header && []), seen = new Set(); // etcdctl omits an empty list.
  if (!Array.isArray(entries)) throw refusedImport('the file has no list named "keys" or "kvs"');
  const remedy = "Create the file with Export or dualmode ctl export";
  if (file.kvs && file.more) throw refusedImport(`the file has only some of the keys, because of --limit. ${remedy}`);
  // A value that etcdctl has omitted looks like an empty one.
  if (file.kvs?.length && entries.every(it => it?.value === undefined && it?.value_base64 === undefined)) {
    throw refusedImport(`the file has no values, as with --keys-only. ${remedy}`);
  }
  return entries.map((listed, index) => {
    const entry = file.kvs ? { value: "", ...listed } : { ...listed }; // etcdctl omits an empty value.
    const place = `entry ${index + 1}`;
    const doubled = ["key", "value"].find(name => name in { ...listed } && name + "_base64" in entry);
    if (doubled) throw refusedImport(`${place} has both "${doubled}" and "${doubled}_base64"`);
    const [key, value] = ["key", "value"].map(name => name + "_base64" in entry
      ? importedBytes(entry, name + "_base64", true, place) : importedBytes(entry, name, Boolean(file.kvs), place));
    if (!key) throw refusedImport(`the key of ${place} is empty`);
    if (seen.has(key)) throw refusedImport(`${place} repeats the key ${keyText(key)}`);
    seen.add(key);
    return { key, value, lease: Number(entry.lease ?? 0) !== 0 };
  });
}

function askToImport(prefix) {
  const KEEP = "skip", WRITE = "overwrite";
  showDialog({
    title: `Import into ${keyText(prefix) || "all keys"}`, action: "Import",
    text: "Choose a file exported from this page or by dualmode ctl export, or the output of etcdctl get --prefix -w json. Only keys in this folder are imported.",
    fields: [{ name: "file", label: "File", type: "file" }, { name: "existing", label: "Existing keys", choices: [KEEP, WRITE] }, LEASED_KEYS_FIELD],
    async act({ file, existing, leased }, dialog) {
      const pairs = pairsOf(await readImport(file));
      if (!pairs.length) throw refusedImport("the file has no keys");
      const within = pairs.filter(({ key }) => key.startsWith(prefix));
      if (!within.length) throw refusedImport(`no key in the file begins with ${keyText(prefix)}`);
      const summary = await new BulkWrite("written", dialog).run(async bulk => {
        bulk.skip("outside this folder", pairs.length - within.length);
        const wanted = within.filter(kv => !isLeftOut(kv, leased));
        bulk.skip(LEASED, within.length - wanted.length);
        await putAll(bulk, wanted, existing === WRITE && await revisionNow());
      });
      await showWritten();
      return summary;
    },
  });
}
