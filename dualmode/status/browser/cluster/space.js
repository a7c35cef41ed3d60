"use strict";
// The space that the readable keys and their history use, by prefix, as `dualmode ctl du` counts it. Measuring reads
// every stored version, so it runs once when the section is opened, and stops when it is closed.

const spacePlace = byId("space"), SPACE_DEPTH = 3, SPACE_MIN_SHARE = 0.01, SPACE_REDRAW_MILLISECONDS = 500;
// etcd before 3.4.31 and 3.5.13 responds to a progress request before it has sent the events.
const OLD_ETCD = /^3\.([0-3]\.\d+|4\.([12]?\d|30)|5\.(\d|1[0-2]))$/;
let measuring = new AbortController();

class Space {
  constructor() { Object.assign(this, { keys: 0, liveBytes: 0, storedBytes: 0, folders: new Map() }); }

  get bytes() { return Math.max(this.liveBytes, this.storedBytes); }

  // Add to the total and to each folder that contains the key.
  add(key, field, amount) {
    let folder = this;
    folder[field] += amount;
    for (const name of (key.match(/\/*[^/]+\//gy) ?? []).slice(0, SPACE_DEPTH)) {
      if (!folder.folders.has(name)) folder.folders.set(name, new Space());
      folder = folder.folders.get(name);
      folder[field] += amount;
    }
  }

  // Yield [prefix, depth, folder] for this folder and those below it that have `minBytes`, largest first.
  * listed(minBytes, prefix = "", depth = 0) {
    yield [prefix, depth, this];
    const large = [...this.folders].filter(([, folder]) => folder.bytes >= minBytes);
    for (const [name, folder] of large.sort(([, a], [, b]) => b.bytes - a.bytes)) yield* folder.listed(minBytes, prefix + name, depth + 1);
  }
}

function drawSpace(space, hasHistory) {
  const bar = (className, bytes) => {
    const made = element("span", { className });
    made.style.width = `${100 * bytes / (space.bytes || 1)}%`;
    return made;
  };
  const rows = [...space.listed(SPACE_MIN_SHARE * space.bytes)].map(([prefix, depth, { keys, liveBytes, bytes }]) => {
    const name = element("td", { className: "key" }, keyText(prefix) || "all keys");
    name.style.paddingLeft = `${depth}em`;
    const numbers = [keys.toLocaleString("en"), size(liveBytes), hasHistory ? size(bytes - liveBytes) : "?"];
    return element("tr", {}, name, ...numbers.map(text => element("td", { className: "number" }, text)),
      element("td", {}, element("div", { className: "bar" }, bar("live", liveBytes), bar("history", hasHistory ? bytes - liveBytes : 0))));
  });
  const heading = (...children) => element("th", { className: "number" }, ...children);
  const headings = element("tr", {}, element("th", {}, "Prefix"), heading("Keys"), heading(element("span", { className: "live" }), "Live"),
    heading(element("span", { className: "history" }), "History"), element("th"));
  spacePlace.querySelector("div").replaceChildren(element("table", {}, element("thead", {}, headings), element("tbody", {}, ...rows)));
}

// Yield the versions that were written to a range after one revision, up to another, a response at a time.
async function* versionsBetween(from, to, after, until) {
  const { key, range_end } = rangeOf(from, to), controller = new AbortController();
  // The response to the progress request follows the last event.
  const requests = [{ create_request: { key, range_end, start_revision: String(after + 1n) } }, { progress_request: {} }];
  let timer, rest = "";
  const wait = promise => {
    clearTimeout(timer);
    timer = setTimeout(() => controller.abort(new NoResponse("the server did not finish sending it")), 1000 * session.timeoutSeconds);
    return promise;
  };
  try {
    const body = requests.map(request => JSON.stringify(request)).join("\n");
    const response = await wait(fetch(SERVER_URL + "/v3/watch", { method: "POST", body, headers: requestHeaders(), signal: controller.signal }));
    if (!response.ok) read({ status: response.status, text: await response.text() });
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let chunk; !(chunk = await wait(reader.read())).done;) {
      const lines = chunk.value.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop();
      for (const line of lines) {
        const { result, error } = JSON.parse(line);
        if (!result || result.canceled) throw new Error(error?.message || result?.cancel_reason || "it was compacted meanwhile");
        if (result.created) continue;
        const versions = (result.events ?? []).map(event => pair(event.kv));
        yield versions.filter(kv => BigInt(kv.mod_revision) <= until);
        if (BigInt(versions.at(-1)?.mod_revision ?? result.header.revision) >= until) return;
      }
    }
    throw new NoResponse("the server closed the connection");
  } finally {
    clearTimeout(timer);
    controller.abort();
  }
}

async function measureSpace(signal) {
  const space = new Space(), intervals = readable("", ENDLESS);
  const say = text => { if (!signal.aborted) spacePlace.querySelector("p").textContent = text; };
  let step = "keys", readBytes = 0, drawnAt = 0;
  const count = (kvs, field) => {
    signal.throwIfAborted();
    for (const { key, value } of kvs) {
      space.add(key, field, key.length + value.length);
      if (field === "liveBytes") space.add(key, "keys", 1);
      readBytes += key.length + value.length;
    }
    if (performance.now() < drawnAt + SPACE_REDRAW_MILLISECONDS) return;
    drawnAt = performance.now();
    say(`Reading the ${step}: ${size(readBytes)} so far. Close this section to stop.`);
    drawSpace(space, false);
  };
  const countKeysAt = async (revision, field) => {
    for (const [from, to] of intervals) for await (const { kvs } of pages(from, to, { revision: String(revision) })) count(kvs, field);
  };
  spacePlace.querySelector("div").replaceChildren();
  if (!intervals.length) return say("Your roles do not grant access to any keys.");
  try {
    const [[first]] = intervals, newest = BigInt((await range(first || "\0", "", { count_only: true })).revision);
    await countKeysAt(newest, "liveBytes");
    step = "history";
    const version = isProxy && (await memberStatus())?.version;
    if (OLD_ETCD.test(version)) throw new Error(`etcd ${version} does not mark its end`);
    const oldest = await oldestRevision(first, 1n, newest);
    if (oldest > 1n) await countKeysAt(oldest, "storedBytes");
    if (oldest < newest) for (const [from, to] of intervals) for await (const kvs of versionsBetween(from, to, oldest, newest)) count(kvs, "storedBytes");
    signal.throwIfAborted();
    drawSpace(space, true);
    say(`Keys and values at revision ${newest}. A compaction frees the history. Folders below ${100 * SPACE_MIN_SHARE}% are not shown.`);
  } catch (error) {
    if (signal.aborted) return;
    if (step === "history") drawSpace(space, false); else spacePlace.querySelector("div").replaceChildren();
    say(`Cannot read the ${step}: ${error.message}. Reopen this section to retry, or run: dualmode ctl du`);
  }
}

onForget(() => {
  measuring.abort();
  emptySection(spacePlace);
});
spacePlace.ontoggle = () => {
  measuring.abort();
  if (spacePlace.open) measureSpace((measuring = new AbortController()).signal);
};
