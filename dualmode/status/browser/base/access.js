"use strict";
// The key ranges that the signed-in user may read.

const access = { intervals: [["", ENDLESS]], learnAgainAt: 0 };

// A change of permissions does not raise the revision, so they are read again at this interval.
const ACCESS_MILLISECONDS = 10_000;

// Return the readable parts of a range, in order.
const readable = (from, to) => access.intervals
  .map(([low, high]) => [low < from ? from : low, high > to ? to : high]).filter(([low, high]) => low < high);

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

// A certificate may name a user that does not exist.
const ownRoles = () => call("auth/user/get", { name: session.user }).then(user => user.roles || [], error => {
  if (!/user name not found/.test(error.message)) throw error;
  return [];
});

// Read the user's permissions, and return whether they have changed.
async function learnAccess() {
  const before = JSON.stringify(access.intervals);
  access.intervals = await readableIntervals();
  access.learnAgainAt = performance.now() + ACCESS_MILLISECONDS;
  return JSON.stringify(access.intervals) !== before;
}

async function readableIntervals() {
  const roles = await isLimitedByRoles() ? await ownRoles() : ["root"];
  if (roles.includes("root")) return [["", ENDLESS]];
  const permissions = (await Promise.all(roles.map(role => call("auth/role/get", { role })))).flatMap(role => role.perm || []);
  return merged(permissions.filter(it => it.permType !== "WRITE").map(permissionInterval));
}

function permissionInterval(permission) {
  const key = decoded(permission.key), end = decoded(permission.range_end);
  return [key === "\0" ? "" : key, end === "\0" ? ENDLESS : end || key + "\0"];
}
