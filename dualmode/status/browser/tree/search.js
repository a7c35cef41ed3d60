"use strict";
// Searches keys and values. Prefix matches come first, from one request; substring matches follow page by page. The
// search pauses after FOUND matches or READ_BYTES until the user continues it.

const FOUND = 50, READ_BYTES = 30_000_000, EXCERPT = 30;

const search = {
  form: byId("find"), place: byId("found"), folder: "", run: 0,

  within(prefix) {
    this.folder = prefix;
    byId("scope").replaceChildren(...(prefix ? [`in ${keyText(prefix)} `, button("everywhere", () => this.within(""), { className: "small" })] : []));
    this.form.elements.text.focus();
  },

  end() {
    this.run += 1;
    this.place.hidden = true;
    byId("tree").hidden = false;
  },

  async begin(text) {
    this.run += 1;
    this.list = element("div", { className: "rows" });
    this.state = element("p", { role: "status", className: "quiet" });
    this.seen = new Set();
    this.place.replaceChildren(element("div", { className: "row" }, this.state, button("Back to the tree", () => this.end(), { className: "small" })), this.list, readNow(() => this.begin(text)));
    this.place.hidden = false;
    byId("tree").hidden = true;
    const typed = fromText(text), beginning = typed.startsWith(this.folder) ? typed : this.folder + typed;
    const source = this.keys(this.folder, endOf(this.folder));
    try {
      for (const [low, high] of readable(beginning, endOf(beginning))) {
        for (const kv of (await range(low, high, { limit: FOUND, keys_only: true })).kvs) this.add(kv, "");
      }
      await this.resume(source, text.toLowerCase(), this.run);
    } catch (error) { this.state.textContent = capital(error.message); }
  },

  async* keys(from, to) {
    for (const [low, high] of readable(from, to)) yield* pages(low, high, this.form.elements.where.value === "names" ? { keys_only: true } : {});
  },

  async resume(source, text, run) {
    let bytes = 0, found = 0, keys = 0;
    while (found < FOUND && bytes < READ_BYTES) {
      const { value: page, done } = await source.next();
      if (run !== this.run) return;
      if (done) {
        this.state.textContent = `${counted(this.seen.size, "key")} found.`;
        return;
      }
      for (const kv of page.kvs) {
        bytes += kv.value.length + kv.key.length;
        const excerpt = excerptOf(kv, text);
        if (excerpt !== null) { found += 1; this.add(kv, excerpt); }
      }
      keys += page.kvs.length;
      this.state.textContent = `Searching: ${counted(this.seen.size, "key")} found ...`;
    }
    this.state.replaceChildren(`${counted(this.seen.size, "key")} found so far. `, button("Continue", () => this.resume(source, text, run), { className: "small" }));
  },

  add(kv, excerpt) {
    if (this.seen.has(kv.key)) return;
    this.seen.add(kv.key);
    this.list.append(button("", () => choose(kv.key, false), { className: "key" }));
    this.list.lastChild.append(keyText(kv.key), ...(excerpt ? [element("small", { className: "quiet" }, excerpt)] : []));
  },
};

// Return "" if the key's name matches, an excerpt if its value matches, or else null.
function excerptOf(kv, text) {
  if (keyText(kv.key).toLowerCase().includes(text)) return "";
  const value = asText(kv.value) ?? kv.value, at = value.toLowerCase().indexOf(text);
  if (at < 0) return null;
  const snippet = value.slice(Math.max(0, at - EXCERPT), at + text.length + EXCERPT).replace(/[^ -~\u00a0-\uffff]+/g, " ");
  return (at > EXCERPT ? "…" : "") + snippet;
}

search.form.onsubmit = event => {
  event.preventDefault();
  const text = search.form.elements.text.value;
  if (text) search.begin(text); else search.end();
};
search.form.elements.text.oninput = event => { if (!event.target.value) search.end(); };
addEventListener("keydown", event => {
  if (event.key !== "/" || event.target.closest("input, textarea, select, dialog")) return;
  event.preventDefault();
  search.form.elements.text.focus();
});
