"use strict";
// Charts of the last two minutes: request rate, WAL sync time and the time that this page takes to refresh its keys.

const CHART_MILLISECONDS = 120_000;

class Chart {
  constructor(title, unit) {
    this.unit = unit;
    this.samples = [];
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

  // Add the current value, or null if it is unknown.
  add(value) {
    const now = performance.now();
    this.samples = [...this.samples.filter(({ at }) => at > now - CHART_MILLISECONDS), { at: now, value }];
    const known = this.samples.map(it => it.value).filter(it => it !== null);
    const highest = Math.max(...known, 0) || 1;
    this.now.textContent = value === null ? "–" : short(value) + " " + this.unit;
    this.highest.textContent = known.length ? "highest " + short(Math.max(...known)) + " " + this.unit : "";
    let line = "", isDrawn = false;
    this.samples.forEach(({ at, value: it }) => {
      const x = 100 - (now - at) * 100 / CHART_MILLISECONDS;
      if (it !== null) line += (isDrawn ? "L" : "M") + x.toFixed(2) + " " + (96 - 92 * it / highest).toFixed(2);
      isDrawn = it !== null;
    });
    this.path.setAttribute("d", line);
  }
}

const short = value => value >= 100 ? Math.round(value).toLocaleString("en") : String(Number(value.toPrecision(2)));

// Rates are computed from two consecutive samples of the counters {calls, syncs, sync_seconds}.
const charts = {
  requests: new Chart("Requests, including this page's", "/s"),
  latency: new Chart("Key refresh in this browser", "ms"),
  sync: new Chart("Disk sync", "ms"),
  before: null,

  add(cluster) {
    const now = { at: performance.now(), ...cluster }, { before } = this;
    this.before = now;
    byId("charts").hidden = cluster.calls === undefined;
    // The counters of another member, or of another run, cannot be compared.
    if (!(now.calls >= before?.calls) || now.member_id !== before.member_id) { this.requests.add(null); this.sync.add(null); return; }
    this.requests.add((now.calls - before.calls) / (now.at - before.at) * 1000);
    const syncs = now.syncs - before.syncs;
    this.sync.add(syncs > 0 ? 1000 * (now.sync_seconds - before.sync_seconds) / syncs : null);
  },

  interrupt() {
    this.before = null;
    for (const chart of [this.requests, this.latency, this.sync]) chart.add(null);
  },
};
