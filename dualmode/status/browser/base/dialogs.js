"use strict";
// Confirmation dialogs. A dialog stays open until its action succeeds, so that input is kept after an error.

// A page that is closed during an action could not say what it has written.
addEventListener("beforeunload", event => { if (openDialog?.submit.disabled) event.preventDefault(); });

let openDialog = null;

// Open a dialog, unless another one has opened since its button was pressed.
function showDialog(options) {
  if (!openDialog) new Dialog(options).open();
}

class Dialog {
  // `fields` are {name, label, value, type, isLong, choices}. `act(values, dialog)` performs the action, and may return a
  // notice. Any error it throws is shown, as a notice if the dialog has been closed. `shows` lists the key ranges that
  // the dialog reveals something about.
  constructor({ fields = [], isDangerous = false, act, describeError = describeWriteError, shows = [], ...question }) {
    Object.assign(this, { fields, act, describeError, shows, user: session.user, inputs: fields.map(inputOf), stopReason: "" });
    this.question = element("div");
    this.progress = element("p", { role: "status", className: "quiet" });
    this.alert = element("p", { role: "alert", className: "bad" });
    this.submit = element("button", { className: isDangerous ? "dangerous" : "main" });
    const cancel = button("Cancel", () => this.close());
    const onsubmit = event => { event.preventDefault(); this.run(); };
    const form = element("form", { onsubmit }, this.question, ...fields.map((field, index) => element("label", {}, field.label, this.inputs[index])),
      this.progress, this.alert, element("div", { className: "row" }, this.submit, cancel));
    this.place = element("dialog", { onclose: () => { if (this.place.isConnected && !this.place.open) this.close(); } }, form); // by Escape
    this.firstFocus = this.inputs[0] ?? (isDangerous ? cancel : this.submit);
    this.ask(question);
  }

  ask({ title, text = "", action }) {
    this.question.replaceChildren(element("h2", {}, title), ...[text].flat().filter(Boolean).map(it => it instanceof Node ? it : element("p", {}, it)));
    this.submit.textContent = action;
  }

  open() {
    openDialog = this;
    document.body.append(this.place);
    this.place.showModal();
    this.firstFocus.focus();
  }

  // Close the dialog, and stop its action at the next report.
  close(reason = "you cancelled it") {
    if (openDialog === this) openDialog = null;
    this.stopReason = reason;
    this.place.close();
    this.place.remove();
  }

  // Display the action's progress. Throw if the dialog has been closed since the action began.
  report(progress) {
    if (this.stopReason) throw new Error(this.stopReason);
    this.progress.textContent = progress;
  }

  async run() {
    this.alert.textContent = this.stopReason = "";
    notify("");
    this.submit.disabled = true;
    try {
      const values = Object.fromEntries(this.fields.map(({ name }, index) => [name, this.inputs[index].files?.[0] ?? this.inputs[index].value]));
      notify(await this.act(values, this).finally(() => whenSignedIn(this.user)) ?? "");
      this.close();
    } catch (error) {
      this.progress.textContent = "";
      if (this.place.open) this.alert.textContent = this.describeError(error); else notify(this.describeError(error));
    } finally { this.submit.disabled = false; }
  }
}

function inputOf({ name, value = "", type = "text", isLong, choices }) {
  if (choices) return element("select", { name }, ...choices.map(it => element("option", {}, it)));
  if (isLong) return element("textarea", { name, value, spellcheck: false });
  if (type === "file") return element("input", { name, type });
  return element("input", { name, value, spellcheck: false, autocapitalize: "off", autocomplete: "off" });
}
