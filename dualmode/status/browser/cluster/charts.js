"use strict";
// Charts of the last two minutes: request rate, WAL sync time and this server's response time.

const SAMPLES = 120; // one per second

class Chart {
  constructor(title, unit) {
    this.unit = unit;
    this.values = [];
    this.now = element("b", {}, "–");
    this.highest = element("span");
    this.path = document.createElementNS("http://www.w3.org/2000/svg", "path");
    const drawing = document.createElementNS("http://www.w3.org/2000/svg", "svg");
    drawing.setAttribute("viewBox", "0 0 100 100");
    drawing.setAttribute("preserveAspectRatio", "none");
    drawing.setAttribute("aria-hidden", "true");
    drawing.append(this.path);
    const caption = element("figcaption", {}, element("span", {}, title), this.now);
    byId("charts").append(element("figure", {}, caption, drawing,
      element("small", {}, element("span", {}, "2 minutes ago"), this.highest, element("span", {}, "now"))));
  }

  add(value) {
    this.values.push(value);
    if (this.values.length > SAMPLES) this.values.shift();
    const known = this.values.filter(it => it !== null);
    const highest = Math.max(...known, 0) || 1;
    this.now.textContent = value === null ? "–" : short(value) + " " + this.unit;
    this.highest.textContent = known.length ? "highest " + short(Math.max(...known)) + " " + this.unit : "";
    let line = "", isDrawn = false;
    this.values.forEach((it, index) => {
      const x = 100 - (this.values.length - 1 - index) * 100 / (SAMPLES - 1);
      if (it !== null) line += (isDrawn ? "L" : "M") + x.toFixed(2) + " " + (96 - 92 * it / highest).toFixed(2);
      isDrawn = it !== null;
    });
    this.path.setAttribute("d", line);
  }
}

const short = value => value >= 100 ? Math.round(value).toLocaleString("en") : String(Number(value.toPrecision(2)));

// Rates are computed from two consecutive samples of the counters {calls, syncs, sync_seconds}.
const charts = {
  requests: new Chart("Requests", "/s"),
  latency: new Chart("Response time", "ms"),
  sync: new Chart("Disk sync", "ms"),
  before: null,

  add(cluster) {
    const now = { at: performance.now(), ...cluster }, { before } = this;
    this.before = now;
    byId("charts").hidden = cluster.calls === undefined;
    if (before?.calls === undefined || cluster.calls === undefined) return;
    this.requests.add(Math.max(0, now.calls - before.calls) / (now.at - before.at) * 1000);
    const syncs = now.syncs - before.syncs;
    this.sync.add(syncs > 0 ? 1000 * (now.sync_seconds - before.sync_seconds) / syncs : null);
  },
};
