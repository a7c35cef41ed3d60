"use strict";
// Describes the cluster's problems: the affected members, the consequence and the remedy.

const ALARMS = {
  NOSPACE: name => [`${name} has reached its storage quota, so the cluster refuses writes. Open "Space by prefix" below to see what uses it. Delete unneeded keys and compact, or raise the quota. Then run:`, "dualmode ctl alarm disarm"],
  CORRUPT: name => [`The data of ${name} differs from the others': the cluster refuses to serve. Replace this member, then run:`, "dualmode ctl alarm disarm"],
};

// Return {word, isGood, isStuck, notes}, where each note is [text, command].
function healthOf({ members, leader, fault, alarms }) {
  const names = new Map(members.map(member => [member.id, member.name || member.id]));
  const voters = members.filter(member => member.role !== "learner"), needed = Math.floor(voters.length / 2) + 1;
  const silent = members.filter(member => member.fault && member.name);
  const responding = voters.filter(member => !member.fault).length, isStuck = !leader || Boolean(fault) || responding < needed;
  const notes = isStuck ? [stuckNote(listed(silent.map(member => member.name)), silent.length, needed, voters.length, fault)]
    : silent.map(member => silentNote(member, responding - needed));
  notes.push(...alarms.map(({ id, alarm }) => (ALARMS[alarm] ?? (name => [`${name}: alarm ${alarm}.`]))(names.get(id) ?? id)));
  const word = isStuck ? `${leader ? "no quorum" : "no leader"}: writes are unavailable`
    : silent.length ? `no response from ${listed(silent.map(member => member.name))}` : alarms.length ? "alarm" : "healthy";
  return { word, isGood: word === "healthy", isStuck, notes };
}

function stuckNote(names, count, needed, voters, fault) {
  if (!count) return [`Writes are unavailable: ${fault || "there is no leader"}. An election takes a second or two. If this persists, check the members' logs.`];
  return [`Writes are unavailable: ${names} ${count > 1 ? "are" : "is"} not responding, and ${needed} of ${voters} members are needed. The data shown may be out of date. `
    + `Start ${count > 1 ? "one of them" : "it"} again. If the data of a majority is permanently lost, restore a backup.`];
}

const silentNote = (member, spare) => [`${member.name} is not responding. The cluster is available, ${spare ? `and can tolerate ${counted(spare, "more failure")}` : "but cannot tolerate another failure"}. `
  + `Check whether ${member.name} is running, and read its log. If its disk is lost, start it with an empty data directory and`, "--initial-cluster-state existing --replace-lost-member"];

const listed = names => names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names[names.length - 1]}`;

function showHealth({ word, isGood, notes }) {
  byId("health").className = isGood ? "good" : "bad";
  if (byId("health").textContent !== word) byId("health").textContent = word;
  const text = notes.map(it => it.join(" ")).join("\n"), place = byId("alarms");
  place.hidden = !notes.length;
  if (place.dataset.text === text) return; // so that screen readers announce it only once
  place.dataset.text = text;
  place.replaceChildren(...notes.map(([message, command]) => element("p", {}, message, ...(command ? [" ", element("code", {}, command)] : []))));
}
