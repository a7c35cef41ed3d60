"use strict";
// Describes a cluster whose member in use does not: one of etcd, or one that cannot log the user in or does not respond.
// `dualmode status-page` then queries every member, as `ctl diagnose` does. Any other proxy can check only that member.

const SURVEY_TIMEOUT_SECONDS = 15;

const fetchSurvey = () => statusPage("/status/survey", SURVEY_TIMEOUT_SECONDS);

const hexId = id => id && id !== "0" ? BigInt(id).toString(16) : "";

// The last member list, which still has the names when no member responds.
let lastListed = [];

// Return what the member in use reports through etcd's API. Of the others, it knows only the names and the URLs.
async function fetchOwnView() {
  const [status, list, health] = await Promise.all([memberStatus(STATUS_TIMEOUT_SECONDS), call("cluster/member/list", {}, STATUS_TIMEOUT_SECONDS),
    statusPage("/health", STATUS_TIMEOUT_SECONDS).catch(error => ({ reason: error.message }))]);
  const own = hexId((status ?? list).header.member_id), leader = status ? hexId(status.leader) : "unknown";
  const size = status && { version: status.version, size_bytes: status.dbSize, in_use_bytes: status.dbSizeInUse, quota_bytes: status.dbSizeQuota };
  const members = (list.members || []).map(it => ({
    id: hexId(it.ID), name: it.name || "", role: it.isLearner ? "learner" : !status ? "voter" : hexId(it.ID) === leader ? "leader" : "follower",
    client_urls: it.clientURLs || [], fault: "", ...(hexId(it.ID) === own ? size : { isUnchecked: true }),
  }));
  const alarms = (status?.errors || []).map(text => /(?:memberID:(\d+)\s+)?alarm:(\w+)/.exec(text)).filter(Boolean).map(([, id, alarm]) => ({ id: hexId(id), alarm }));
  if (!status && health.reason?.startsWith("ALARM ")) alarms.push({ id: "", alarm: health.reason.slice("ALARM ".length) });
  return { member_id: own, leader, fault: alarms.length ? "" : health.reason || "", alarms, members, isPartial: !status };
}

// Return the cluster in the form of /status/members. `failure` is why that page failed, unless it does not exist.
// `survey` is the response to /status/survey, if that has already been requested.
async function fetchSurveyedCluster(failure, survey) {
  const ownView = failure ? { failure } : fetchOwnView().catch(error => { if (needsSignIn(error)) throw error; return { failure: error }; });
  const [own, { urls, members: surveyed, findings }] = await Promise.all([ownView, survey ?? fetchSurvey()]);
  const listed = own.members ?? (surveyed.length ? surveyed.map(it => ({ ...it, role: it.is_voter ? "voter" : "learner" })) : lastListed);
  const members = listed.length ? listed.map(it => withOutcome(own.members ? it : unchecked(it), urls))
    : urls.map(it => withOutcome({ id: "", name: it.url, role: "voter", client_urls: [it.url] }, urls));
  if (listed.length) lastListed = listed;
  const states = urls.map(it => it.state).filter(Boolean), isLed = states.includes("leader") || states.includes("follower");
  const leader = isLed || !states.length ? own.leader || "unknown" : "";
  return { alarms: [], fault: "", ...own, leader, members, findings, isPartial: own.isPartial || (own.members && !states.length) };
}

// Return a member with the result of querying it. A member that has never started has no URL to query.
function withOutcome(member, urls) {
  const outcomes = urls.filter(it => it.id ? it.id === member.id : member.client_urls.includes(it.url));
  const outcome = outcomes.find(it => !it.fault) ?? outcomes[0];
  if (!outcome) return member.client_urls.length ? member : { ...member, isUnchecked: false, fault: "it has no client URL" };
  const version = /^etcd (.*)/.exec(outcome.release)?.[1], release = /^dualmode (.*)/.exec(outcome.release)?.[1];
  return { version, release, ...member, isUnchecked: false, fault: outcome.fault, state: outcome.state };
}
