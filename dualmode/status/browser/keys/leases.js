"use strict";
// A key's lease: its remaining TTL and the other keys attached to it.

const duration = seconds => seconds < 120 ? `${seconds} s` : seconds < 7200 ? `${Math.floor(seconds / 60)} min ${seconds % 60} s`
  : `${Math.floor(seconds / 3600)} h ${Math.floor(seconds % 3600 / 60)} min`;

class LeaseFacts {
  constructor(id, key) {
    Object.assign(this, { id, key, endsAt: 0, granted: 0, problem: "" });
    this.left = element("span");
    this.keys = element("div", { className: "row" });
    this.place = element("div", { className: "quiet" }, `Lease ${BigInt(id).toString(16)}`, this.left, " ", button("Attached keys", () => this.showKeys(), { className: "small" }), this.keys);
    this.follow();
  }

  // Poll the TTL every 2 s, and count down locally in between.
  async follow() {
    // A new panel joins the page only once it has loaded.
    for (let count = 0; this.place.isConnected || panel?.place.contains(this.place) || !count; count += 1) {
      if (count % 2 === 0) await this.look();
      const seconds = Math.max(0, Math.round((this.endsAt - performance.now()) / 1000));
      this.left.textContent = this.problem ? `: not checked (${this.problem}).` : this.granted < 0 ? " has expired." : `: ${duration(seconds)} left of ${duration(this.granted)}.`;
      await new Promise(done => { setTimeout(done, 1000); });
    }
  }

  async look() {
    try {
      const result = await call("lease/timetolive", { ID: this.id }, 3);
      this.granted = Number(result.grantedTTL || -1);
      this.endsAt = performance.now() + 1000 * Number(result.TTL || 0);
      this.problem = "";
    } catch (error) { this.problem = error.message; }
  }

  async showKeys() {
    const result = await call("lease/timetolive", { ID: this.id, keys: true });
    const keys = (result.keys || []).map(decoded);
    const shown = keys.slice(0, ROWS).map(key => button(keyText(key), () => choose(key, false), { className: "key small" }));
    this.keys.replaceChildren(...shown, ...(keys.length > ROWS ? [`and ${keys.length - ROWS} more`] : []), readNow(() => this.showKeys()));
  }
}
