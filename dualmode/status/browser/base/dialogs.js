"use strict";
// Confirmation dialogs. A dialog stays open until its action succeeds, so that input is kept after an error.

// A page that is closed during an action could not say what it has written.
addEventListener("beforeunload", event => { if (document.querySelector("dialog button:disabled")) event.preventDefault(); });

// `fields` are {name, label, value, isLong, choices}. `act(values, report)` performs the action, and may return a
// notice. Any error it throws is shown, as a notice if the dialog has been closed. `report` displays progress, and
// throws if the dialog has been closed.
function showDialog({ title, text = "", fields = [], action, isDangerous = false, act, describeError = describeWriteError }) {
  const alert = element("p", { role: "alert", className: "bad" }), progress = element("p", { role: "status", className: "quiet" });
  const inputs = fields.map(inputOf);
  const submit = element("button", { className: isDangerous ? "dangerous" : "main" }, action);
  const cancel = button("Cancel", () => dialog.close());
  const form = element("form", {}, element("h2", {}, title), ...[text].flat().filter(Boolean).map(it => it instanceof Node ? it : element("p", {}, it)),
    ...fields.map((field, index) => element("label", {}, field.label, inputs[index])), progress, alert, element("div", { className: "row" }, submit, cancel));
  const dialog = element("dialog", {}, form);
  const report = progressed => {
    if (!dialog.open) throw new Error("you cancelled it");
    progress.textContent = progressed;
  };
  form.onsubmit = async event => {
    event.preventDefault();
    alert.textContent = "";
    notify("");
    submit.disabled = true;
    try {
      const values = Object.fromEntries(fields.map(({ name }, index) => [name, inputs[index].files?.[0] ?? inputs[index].value]));
      notify(await act(values, report) ?? "");
      dialog.close();
    } catch (error) {
      progress.textContent = "";
      if (dialog.open) alert.textContent = describeError(error); else notify(describeError(error));
    } finally { submit.disabled = false; }
  };
  dialog.onclose = () => dialog.remove();
  document.body.append(dialog);
  dialog.showModal();
  (inputs[0] ?? (isDangerous ? cancel : submit)).focus();
}

function inputOf({ name, value = "", type = "text", isLong, choices }) {
  if (choices) return element("select", { name }, ...choices.map(it => element("option", {}, it)));
  if (isLong) return element("textarea", { name, value, spellcheck: false });
  if (type === "file") return element("input", { name, type });
  return element("input", { name, value, spellcheck: false, autocapitalize: "off", autocomplete: "off" });
}
