"use strict";
// The panel for a key: its value in the most readable format, its history and its actions.

let preferredForm = "";

const isSame = (kv, other) => Boolean(kv && other) && ["mod_revision", "create_revision", "value"].every(name => kv[name] === other[name]);

class KeyPanel {
  constructor(key) {
    // `kv` is the current KeyValue, or null if the key is deleted, in which case `last` is its final version. `old` is
    // the historical version being viewed. `seen` is what `kv` was when the panel last displayed the key's current state.
    Object.assign(this, { key, kv: undefined, last: null, old: null, seen: null, lease: null, isOver: false });
    this.facts = element("p", { className: "quiet" });
    this.refusal = element("p", { className: "bad" });
    this.leasePlace = element("div");
    this.note = element("div", { role: "status" });
    this.alert = element("div", { role: "alert" });
    this.bar = element("div", { className: "row" });
    this.text = element("pre", { tabIndex: 0 });
    this.value = element("div", {}, this.bar, this.text);
    this.versions = new Versions(kv => this.showOld(kv));
    const name = copyButton("Copy name", () => keyText(key)), link = copyButton("Copy link", () => location.href);
    const value = copyButton("Copy value", () => asText(this.shown.value) ?? this.text.textContent);
    const watchers = button("Watchers", () => watches.open(key));
    this.place = element("article", {}, element("h3", { className: "key" }, keyText(key)), this.facts, this.refusal, this.leasePlace,
      element("div", { className: "row small" }, name, value, link, watchers), this.note, this.alert, this.value, this.versions.place);
  }

  // Called when another panel replaces this one.
  leave() { this.isOver = this.versions.isOver = true; }

  get shown() { return this.old ?? this.kv ?? this.last; }

  // The value is transferred only if it has changed; the count shows whether the key still exists.
  queries() {
    const { generation } = live, isKnown = this.kv && this.generation === generation;
    const range = rangeOf(this.key, "", isKnown ? { min_mod_revision: String(BigInt(this.kv.mod_revision) + 1n) } : {});
    const onResult = ({ kvs, count, revision }) => {
      this.generation = generation;
      this.refusal.textContent = "";
      if ((kvs.length || !count) && !isSame(kvs[0], this.kv)) this.update(kvs[0] ?? null, revision);
    };
    const onDenied = () => { this.refusal.textContent = `Permission denied.${this.shown ? " The value shown may be out of date." : ""}`; };
    return [{ range, onResult, onDenied }];
  }

  update(kv, revision) {
    if (this.isOver || (kv === null && this.kv === null)) return;
    this.last = this.kv || this.last;
    this.kv = kv;
    if (kv) this.versions.begin(kv); else if (!this.last) this.lookBack(revision);
    this.showLease();
    const editor = editors.get(this.key);
    if (!editor) { if (!this.old) this.show(this.shown); } else if (!this.value.contains(editor.place)) this.edit(editor);
    this.showDetails();
  }

  showDetails() {
    const { shown } = this;
    if (!shown) { this.facts.textContent = "There is no such key."; return; }
    this.facts.textContent = `Revision ${shown.mod_revision}, version ${shown.version}, ${size(shown.value.length)}, created at revision ${shown.create_revision}`;
    this.note.replaceChildren(...this.notes());
  }

  notes() {
    if (!this.kv) {
      const which = this.old ? `This is an old version, from revision ${this.old.mod_revision}.` : "This was its last value.";
      return [element("p", { className: "warning" }, `This key has been deleted. ${which}`), ...this.restoreButton(this.shown)];
    }
    if (!this.old) return [];
    return [element("p", { className: "warning" }, `This is an old version, from revision ${this.old.mod_revision}. The key has changed since.`),
      element("div", { className: "row" }, ...this.restoreButton(this.old), button("Show current value", () => this.showOld(null)))];
  }

  showLease() {
    if (this.lease?.id === this.kv?.lease) return;
    this.lease = this.kv?.lease ? new LeaseFacts(this.kv.lease, this.key) : null;
    this.leasePlace.replaceChildren(...(this.lease ? [this.lease.place] : []));
  }

  // Show the last value of a key that was already deleted when the panel opened.
  async lookBack(revision) {
    const life = await lastVersion(this.key, revision).catch(() => null);
    if (this.isOver || this.kv || !life) return;
    this.last = life;
    this.show(life);
    this.showDetails();
    this.versions.begin(life);
  }

  // --- The value -------------------------------------------------------------------------------------------

  showOld(kv) {
    this.old = kv && kv.mod_revision !== (this.kv ?? this.last)?.mod_revision ? kv : null;
    this.alert.replaceChildren();
    this.show(this.shown);
    this.showDetails();
    this.versions.mark(kv);
  }

  show(kv) {
    if (!this.old) this.seen = this.kv;
    if (!kv) { this.value.replaceChildren(); return; }
    const forms = Object.entries(FORMS).map(([name, read]) => [name, read(kv.value)]).filter(([, text]) => text !== null);
    const buttons = forms.map(([name, text]) => button(name, () => { preferredForm = name; press(name, text); }));
    const changes = button("Changes", () => this.showChanges(kv, press), { title: "What this version changed" });
    const press = (name, ...content) => {
      this.text.replaceChildren(...content);
      for (const it of [...buttons, changes]) it.setAttribute("aria-pressed", String(it.textContent === name));
    };
    const isFirst = kv.version === "1";
    this.bar.replaceChildren(...buttons, ...(isFirst ? [] : [changes]), ...this.actions(kv));
    press(...(forms.find(([name]) => name === preferredForm) ?? forms[0]));
    this.value.replaceChildren(this.bar, this.text);
  }

  async showChanges(kv, press) {
    try {
      const before = await this.versions.previous(kv);
      press("Changes", ...changedLines(before.value, kv.value));
    } catch (error) { press("Changes", /compacted/.test(error.message) ? "Earlier versions have been compacted." : capital(error.message)); }
  }

  // --- Actions ---------------------------------------------------------------------------------------------

  actions(kv) {
    if (!mayWrite || this.old || !this.kv) return [];
    const isText = asText(kv.value) !== null;
    const edit = () => this.edit(editors.get(this.key) ?? new Editor(this.kv));
    return [element("span", { className: "space" }), ...(isText ? [button("Edit", edit)] : []),
      button("Rename …", () => askForName(this.kv, true)), button("Copy to …", () => askForName(this.kv, false)), button("Delete …", () => askToDelete(this.kv))];
  }

  edit(editor) {
    editor.onEnd = () => this.endEdit();
    this.value.replaceChildren(editor.place);
    editor.field.focus({ preventScroll: true });
  }

  endEdit() {
    this.show(this.shown);
    followNow();
  }

  restoreButton(kv) {
    return mayWrite && kv ? [button("Restore", () => this.restore(kv, this.seen), { className: "main" })] : [];
  }

  // Write the value of `kv`, provided that the key is still as in `seen`.
  async restore(kv, seen) {
    this.alert.replaceChildren();
    try {
      await commit(asSeen(this.key, seen), [putting(this.key, kv.value, seen && { ignore_lease: true })],
        "Not restored: another client has changed or deleted this key.");
      this.showOld(null);
      showWritten();
    } catch (error) {
      this.alert.replaceChildren(element("p", { className: "bad" }, describeWriteError(error)));
      if (error instanceof Conflict) this.alert.append(...await offerToOverwrite(this.key, kv.value, theirs => this.restore(kv, theirs)));
    }
  }
}
