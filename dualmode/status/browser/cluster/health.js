"use strict";
// Shows the cluster's health in a word, and the findings of the member that serves this page.

// Return {word, isGood, isStuck, notes}, where each note is a text with commands between backticks.
function healthOf({ members, leader, fault, alarms, findings }) {
  const voters = members.filter(member => member.role !== "learner"), needed = Math.floor(voters.length / 2) + 1;
  const silent = members.filter(member => member.fault && member.name);
  const isStuck = !leader || Boolean(fault) || voters.filter(member => !member.fault).length < needed;
  const word = isStuck ? `${leader ? "no quorum" : "no leader"}: writes are unavailable`
    : silent.length ? `no response from ${listed(silent.map(member => member.name))}` : alarms.length ? "alarm" : findings?.[0]?.summary ?? "healthy";
  // etcd members and earlier releases report no findings.
  const notes = findings?.map(it => `${capitalized(it.summary)}. ${it.evidence} ${it.remedy} See \`${it.page}\`.`)
    ?? (word === "healthy" ? [] : [`${capitalized([word, ...alarms.map(it => it.alarm)].join(" "))}. For the cause and the remedy, run \`dualmode ctl diagnose\`.`]);
  if (isStuck) notes.push("The data shown may be out of date.");
  return { word, isGood: word === "healthy", isStuck, notes };
}

const capitalized = text => text[0].toUpperCase() + text.slice(1);

const listed = names => names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names[names.length - 1]}`;

function showHealth({ word, isGood, notes }) {
  byId("health").className = isGood ? "good" : "bad";
  if (byId("health").textContent !== word) byId("health").textContent = word;
  const text = notes.join("\n"), place = byId("alarms");
  place.hidden = !notes.length;
  if (place.dataset.text === text) return; // so that screen readers announce it only once
  place.dataset.text = text;
  place.replaceChildren(...notes.map(note => element("p", {}, ...note.split("`").map((part, index) => index % 2 ? element("code", {}, part) : part))));
}
