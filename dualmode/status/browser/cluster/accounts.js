"use strict";
// Tables of users with their roles, and of roles with their permissions.

const ACCOUNTS = 200; // the maximum shown; each needs its own request

async function showAccounts() {
  const place = byId("accounts").querySelector("div");
  try {
    const { enabled } = await call("auth/status");
    const [{ users = [] }, { roles = [] }] = await Promise.all([call("auth/user/list"), call("auth/role/list")]);
    const people = await sequentially(users.slice(0, ACCOUNTS), async name => [name, listed((await call("auth/user/get", { name })).roles ?? [])]);
    const permissions = await sequentially(roles.slice(0, ACCOUNTS), async role => [role, role === "root" ? "everything" : (await call("auth/role/get", { role })).perm?.map(permissionText).join("\n") ?? ""]);
    place.replaceChildren(quiet(enabled ? "Authentication is enabled." : "Authentication is disabled: every client has full access."),
      ...accountTable(people, "User", "Roles"), ...accountTable(permissions, "Role", "Permissions"),
      ...(Math.max(users.length, roles.length) > ACCOUNTS ? [quiet(`Only the first ${ACCOUNTS} users and roles are shown.`)] : []), readNow(showAccounts));
  } catch (error) { place.replaceChildren(quiet(capital(error.message) + ".")); }
}

async function sequentially(names, request) {
  const rows = [];
  for (const name of names) rows.push(await request(name));
  return rows;
}

const accountTable = (rows, ...names) => !rows.length ? [] : [element("table", {}, head(...names),
  element("tbody", {}, ...rows.map(([name, text]) => element("tr", {}, element("td", {}, name), element("td", { className: "lines" }, text)))))];

function permissionText({ permType = "READ", key, range_end: end }) {
  const verb = { READ: "read", WRITE: "write", READWRITE: "read and write" }[permType];
  return `${verb} ${intervalText(decoded(key), decoded(end))}`;
}

onForget(() => emptySection(byId("accounts")));
byId("accounts").ontoggle = () => { if (byId("accounts").open) showAccounts(); };
