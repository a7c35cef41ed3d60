"use strict";
// The key ranges that the signed-in user may read, and the removal of whatever was read with other permissions.

// `user` is the one whose permissions were read last.
const access = { user: null, isRoot: true, intervals: [["", ENDLESS]], learnAgainAt: 0 };

// A change of permissions does not raise the revision, so they are read again at this interval.
const ACCESS_MILLISECONDS = 10_000;

// Return the readable parts of a range, in order.
const readable = (from, to) => access.intervals
  .map(([low, high]) => [low < from ? from : low, high > to ? to : high]).filter(([low, high]) => low < high);

const mayReadAll = (from, to) => access.intervals.some(([low, high]) => low <= from && to <= high);
const mayRead = key => mayReadAll(key, key + "\0");

// Yield the readable keys of a range, in pages or one by one.
async function* pagesIn(from, to, options) { for (const [low, high] of readable(from, to)) yield* pages(low, high, options); }
async function* keysIn(from, to, options) { for await (const { kvs } of pagesIn(from, to, options)) yield* kvs; }

const keysOf = (prefix, options) => keysIn(prefix, endOf(prefix), options);

// Each part of the page that holds data registers a function that removes it.
const forgetters = [];
const onForget = forget => forgetters.push(forget);

function forgetReads() {
  session.generation += 1;
  for (const forget of forgetters) forget();
}

// Close and empty one of the sections below the keys.
function emptySection(section) {
  section.open = false;
  for (const part of section.querySelectorAll(":scope > :not(summary)")) part.replaceChildren();
}

function merged(intervals) {
  const joined = [];
  for (const [low, high] of intervals.sort(([a], [b]) => a < b ? -1 : 1)) {
    const last = joined[joined.length - 1];
    if (last && low <= last[1]) last[1] = high > last[1] ? high : last[1]; else joined.push([low, high]);
  }
  return joined;
}

// The user of `dualmode status-page` has not signed in here, and means nothing if authentication is disabled.
const isLimitedByRoles = async () => session.user && session.user !== "root" &&
  (session.token || !await range("", ENDLESS, { limit: 1, keys_only: true }).catch(unlessDenied));

// Only a call for keys refuses an outdated JWT, and the page makes no other such call while the store is idle.
const checkLogin = () => range(access.intervals[0]?.[0] ?? "", "", { count_only: true }).catch(unlessDenied);

// A certificate may name a user that does not exist.
const ownRoles = () => call("auth/user/get", { name: session.user }).then(user => user.roles || [], error => {
  if (!/user name not found/.test(error.message)) throw error;
  return [];
});

// Read the user's permissions, and return whether they differ from those that the same user had before.
async function learnAccess() {
  if (session.user && access.user === session.user) await checkLogin();
  const roles = await isLimitedByRoles() ? await ownRoles() : ["root"], isRoot = roles.includes("root");
  const intervals = isRoot ? [["", ENDLESS]] : await readableIntervals(roles);
  const hasChanged = access.user === session.user && (isRoot !== access.isRoot || JSON.stringify(intervals) !== JSON.stringify(access.intervals));
  Object.assign(access, { user: session.user, isRoot, intervals, learnAgainAt: performance.now() + ACCESS_MILLISECONDS });
  return hasChanged;
}

async function readableIntervals(roles) {
  const permissions = (await Promise.all(roles.map(role => call("auth/role/get", { role })))).flatMap(role => role.perm || []);
  return merged(permissions.filter(it => it.permType !== "WRITE").map(permissionInterval));
}

function permissionInterval(permission) {
  const key = decoded(permission.key), end = decoded(permission.range_end);
  return [key === "\0" ? "" : key, end === "\0" ? ENDLESS : end || key + "\0"];
}
