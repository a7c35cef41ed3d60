"use strict";
// The members table. The member that serves this page collects the status of the others.

const STATUS_TIMEOUT_SECONDS = 2;

// Return {member_id, leader, fault, alarms, members, calls, syncs, sync_seconds} from /status/members.
async function fetchCluster() {
  try {
    return await statusPage("/status/members", STATUS_TIMEOUT_SECONDS);
  } catch (error) {
    if (error instanceof ServerError && error.status === 404) return fetchEtcdCluster();
    throw error;
  }
}

// The fallback for a proxy in front of etcd members, which report only their own status.
async function fetchEtcdCluster() {
  const [status, list, health] = await Promise.all([memberStatus(STATUS_TIMEOUT_SECONDS), call("cluster/member/list", {}, STATUS_TIMEOUT_SECONDS),
    statusPage("/health", STATUS_TIMEOUT_SECONDS).catch(error => ({ reason: error.message }))]);
  const hex = id => id && id !== "0" ? BigInt(id).toString(16) : "", own = hex((status ?? list).header.member_id);
  const leader = status ? hex(status.leader) : "unknown";
  const size = status && { version: status.version, size_bytes: status.dbSize, in_use_bytes: status.dbSizeInUse, quota_bytes: status.dbSizeQuota };
  const members = (list.members || []).map(it => ({
    id: hex(it.ID), name: it.name || "", role: it.isLearner ? "learner" : !status ? "voter" : hex(it.ID) === leader ? "leader" : "follower",
    client_urls: it.clientURLs || [], fault: "", ...(hex(it.ID) === own && size),
  }));
  const alarms = (status?.errors || []).map(text => /(?:memberID:(\d+)\s+)?alarm:(\w+)/.exec(text)).filter(Boolean).map(([, id, alarm]) => ({ id: hex(id), alarm }));
  if (!status && health.reason?.startsWith("ALARM ")) alarms.push({ id: "", alarm: health.reason.slice("ALARM ".length) });
  return { member_id: own, leader, fault: alarms.length ? "" : health.reason || "", alarms, members, isPartial: !status };
}

// Without a quorum, the lag is unknown: the missing members may have later entries.
function showMembers({ members, member_id: own }, { isStuck }) {
  const byName = [...members].sort((a, b) => a.name < b.name ? -1 : 1);
  renewRows(byId("members").tBodies[0], byName.map(member => memberRow(isStuck ? { ...member, behind: undefined } : member, member.id === own)));
}

function memberRow(member, isOwn) {
  const state = stateOf(member), quota = Number(member.quota_bytes) > 0 ? ` of ${size(member.quota_bytes)}` : "";
  const known = (value, text) => element("td", { className: value === undefined ? "number unknown" : "number" }, value === undefined ? "–" : text);
  return element("tr", {},
    element("td", {}, member.name || "(no name yet)", ...(isOwn ? [element("span", { className: "quiet" }, isProxy ? " (in use)" : " (this one)")] : [])),
    element("td", { className: state.className, title: member.fault }, state.text),
    element("td", {}, member.release ? `dualmode ${member.release}` : member.version ? `etcd API ${member.version}` : ""),
    known(member.size_bytes, size(member.size_bytes) + quota),
    known(member.behind, member.behind ? counted(member.behind, "entry", "entries") : "up to date"),
    element("td", {}, ...member.client_urls.map(url => element("div", {}, url))),
    element("td", {}, element("code", {}, member.id)));
}

function stateOf(member) {
  if (!member.fault) return { text: member.role, className: member.role === "leader" ? "good" : "" };
  return member.name ? { text: "no response", className: "bad" } : { text: "not started yet", className: "warning" };
}

// Show a proxy's endpoints. One that is unused only because another is in use is a healthy standby.
async function showEndpoints() {
  const { endpoints } = await statusPage("/proxy/endpoints", STATUS_TIMEOUT_SECONDS);
  byId("endpoints").hidden = false;
  renewRows(byId("endpoints").querySelector("tbody"), endpoints.map(({ endpoint, up, reason }) => {
    const isStandby = !up && reason === "another one is in use";
    return element("tr", {}, element("td", {}, endpoint), element("td", { className: up ? "good" : isStandby ? "" : "bad" }, up ? "in use" : isStandby ? "standby" : "unavailable"),
      element("td", {}, isStandby ? "" : reason));
  }));
}
