"use strict";
// Keeps the page up to date. The cluster and the keys are polled in separate loops, so that neither delays the other.
// Polling stops while the tab is hidden.

const EVERY_MILLISECONDS = 800;

const notify = text => { byId("notice").textContent = text; };
addEventListener("unhandledrejection", event => notify(`${capital(event.reason.message)}.`)); // errors from button handlers

// Sleeping loops are woken when the tab's visibility changes.
const resting = new Set();
const rest = () => new Promise(done => {
  const wake = () => { resting.delete(wake); done(); };
  resting.add(wake);
  setTimeout(wake, EVERY_MILLISECONDS);
});
document.addEventListener("visibilitychange", () => {
  if (document.hidden && byId("sign-in").hidden) showNothingChecked({ word: "not checked while this tab was hidden", isUnknown: true }, "paused: ");
  for (const wake of resting) wake();
});

const isPolling = () => !document.hidden && byId("sign-in").hidden;

// Run `round` repeatedly, never concurrently with itself.
async function repeat(round, onError) {
  for (;;) {
    if (isPolling()) {
      const { token } = session;
      await round().catch(error => { if (token === session.token) needsSignIn(error) ? showSignIn(error) : onError(error); });
    }
    await rest();
  }
}

function nameServer(name, mark) {
  byId("name").textContent = name;
  document.title = `${mark}${name} | dualmode`;
}

function showNothingChecked(health, mark) {
  nameServer(byId("name").textContent || "this server", mark);
  showHealth(health);
  showUnchecked();
  charts.interrupt();
}

async function roundOfCluster() {
  if (isProxy) await showEndpoints();
  const cluster = await fetchCluster(), health = healthOf(cluster), own = cluster.members.find(member => member.id === cluster.member_id);
  if (!isPolling()) return;
  session.isSerializable = health.isStuck || own?.role === "learner";
  nameServer(secret ? "status-page" : isProxy ? "proxy" : own?.name ?? "", health.isGood ? "" : "⚠ ");
  showMembers(cluster, health);
  showHealth(health);
  charts.add(cluster);
}

function onClusterError(error) {
  const name = byId("name").textContent || "this server", isSilent = error instanceof NoResponse;
  const silent = `${capital(name)} is not responding at ${location.host}. Check that it is running and reachable.`;
  const note = isSilent ? silent : isProxy && !secret ? `No member behind this proxy is responding: ${error.message}.` : `${capital(error.message)}.`;
  showNothingChecked({ word: isSilent ? `no response from ${name}` : "no response from a member", notes: [`${note} The data shown may be out of date. Retrying automatically.`] }, "⚠ ");
}

async function roundOfKeys() {
  const isAccessDue = performance.now() >= access.learnAgainAt && !session.isSerializable; // reading roles needs a quorum
  if ((!tree.root || isAccessDue) && await learnAccess()) tree.root = null;
  if (!tree.root) {
    byId("empty").textContent = live.revision = "";
    await tree.begin();
    await readAddress();
  }
  const began = performance.now();
  await followNow();
  charts.latency.add(performance.now() - began);
  showEmptiness();
  showUnread("");
}

function onKeysError(error) {
  charts.latency.add(null);
  byId("empty").hidden = true;
  showUnread(`Cannot read the keys: ${error.message}.${tree.root ? " Those shown may be out of date." : ""}`);
}

function showUnread(text) {
  byId("keys").classList.toggle("stale", Boolean(text));
  if (byId("unread").textContent !== text) byId("unread").textContent = text;
}

function showEmptiness() {
  const isEmpty = !tree.root.items.size, isDefault = secret || /^http:..(127.0.0.1|localhost):2379$/.test(location.origin);
  byId("empty").hidden = !isEmpty;
  if (!isEmpty || byId("empty").textContent) return;
  byId("empty").append(...(access.intervals.length ? ["There are no keys yet. Create one with: ", element("code", {}, `dualmode ctl ${isDefault ? "" : `--endpoints ${location.origin} `}put hello world`)] : ["Your roles do not grant access to any keys."]));
}

// --- Signing in ---------------------------------------------------------------------------------------------------

// Load the page afresh, so that the next user of the tab finds nothing that this one has read.
function forgetEverything() {
  editors.clear(); // or the browser would offer to stay
  document.body.replaceChildren();
  history.replaceState(null, "", location.pathname + location.search); // the fragment names a key
  location.reload();
}

function showSignIn(error) {
  // A denial ends no login, and would recur after the reload.
  if (session.token || (session.hasReadKeys && !isDenied(error))) return forgetEverything();
  byId("sign-in").querySelector("[role=alert]").textContent = isDenied(error) ? "Permission denied without a user and password." : "";
  byId("sign-in").hidden = false;
  byId("main").hidden = true;
  showHealth({ word: "sign in to see the keys", isUnknown: true });
  showUnchecked();
}

byId("sign-in").querySelector("form").onsubmit = async event => {
  event.preventDefault();
  const form = event.target, name = form.elements.user.value, alert = form.querySelector("[role=alert]");
  try {
    session.token = "";
    const { token } = await call("auth/authenticate", { name, password: form.elements.password.value });
    Object.assign(session, { token, user: name });
    form.reset();
    alert.textContent = "";
    byId("sign-in").hidden = true;
    byId("main").hidden = false;
    byId("who").replaceChildren(name + " ", button("Sign out", forgetEverything, { className: "small" }));
    tree.root = null;
  } catch (error) { alert.textContent = capital(error.message); }
};

byId("who").textContent = session.user;
repeat(roundOfCluster, onClusterError);
repeat(roundOfKeys, onKeysError);
