"use strict";
// The watches on each member: all of them, or those that cover one key.

const WATCH_ROWS = 1000;

const watches = {
  place: byId("watches"), key: null,

  open(key) {
    this.key = key;
    if (this.place.open) this.show(); else this.place.open = true; // opening triggers show()
    this.place.scrollIntoView();
  },

  // Show the watches that cover `key`, or all watches if it is null.
  async show(key = this.key) {
    this.key = key;
    const place = this.place.querySelector("div"), scope = this.place.querySelector("p");
    scope.replaceChildren(...(key === null ? [] : [`Watches that cover ${keyText(key)}. `, button("Show all", () => this.show(null), { className: "small" })]));
    try {
      const { members } = await statusPage("/status/watches");
      if (key !== this.key) return;
      const rows = members.flatMap(member => (member.watches ?? []).filter(it => key === null || covers(it, key)).map(it => watchRow(member, it)));
      const silent = members.filter(member => !member.watches).map(member => member.name || member.id);
      place.replaceChildren(rows.length ? element("table", {}, head("Keys", "Client", "User", "Member", ""), element("tbody", {}, ...rows)) : quiet("No watches."),
        ...(silent.length ? [quiet(`${listed(silent)} ${silent.length > 1 ? "do" : "does"} not report watches.`)] : []),
        ...(members.some(member => member.watches?.length >= WATCH_ROWS) ? [quiet(`A member reports only its first ${counted(WATCH_ROWS, "row")}.`)] : []), readNow(() => this.show()));
    } catch (error) { place.replaceChildren(quiet(error.status === 404 ? "The members behind this proxy do not report watches." : capital(error.message) + ".")); }
  },
};

const head = (...names) => element("thead", {}, element("tr", {}, ...names.map(name => element("th", {}, name))));

function covers(watch, key) {
  const low = decoded(watch.key), end = decoded(watch.range_end);
  return end ? low <= key && (end === "\0" || key < end) : low === key;
}

function watchRow(member, watch) {
  const interval = intervalText(decoded(watch.key), decoded(watch.range_end)) + (watch.count > 1 ? ` (${watch.count} times)` : "");
  return element("tr", {}, element("td", { className: "key" }, interval), element("td", {}, watch.client), element("td", {}, watch.user), element("td", {}, member.name),
    element("td", { className: "warning" }, watch.is_behind ? "falling behind" : ""));
}

// Format a key range for display.
function intervalText(key, end) {
  const low = key === "\0" ? "" : key;
  if (!end) return keyText(key);
  if (end === "\0") return low ? `${keyText(low)} and all later keys` : "all keys";
  return endOf(low) === end ? `${keyText(low)}*` : `${keyText(low)} to ${keyText(end)}`;
}

onForget(() => {
  watches.key = null;
  emptySection(watches.place);
});
watches.place.ontoggle = () => { if (watches.place.open) watches.show(); };
