"use strict";
// A line diff: [{kind: " ", "-" or "+", line}], computed with Myers' algorithm. Beyond MOST_CHANGES edits, the
// differing part is shown as replaced.

const MOST_CHANGES = 500;

function differences(before, after) {
  let start = 0, end = 0;
  while (start < before.length && start < after.length && before[start] === after[start]) start += 1;
  while (end < before.length - start && end < after.length - start && before[before.length - 1 - end] === after[after.length - 1 - end]) end += 1;
  const same = lines => lines.map(line => ({ kind: " ", line }));
  const old = before.slice(start, before.length - end), recent = after.slice(start, after.length - end);
  return [...same(before.slice(0, start)), ...(shortest(old, recent) ?? replaced(old, recent)), ...same(before.slice(before.length - end))];
}

const replaced = (old, recent) => [...old.map(line => ({ kind: "-", line })), ...recent.map(line => ({ kind: "+", line }))];

// `reach[k]` is the furthest index in `old` reached on diagonal k with the current number of edits.
function shortest(old, recent) {
  const reach = new Map([[1, 0]]), trace = [];
  for (let changes = 0; changes <= Math.min(old.length + recent.length, MOST_CHANGES); changes += 1) {
    trace.push(new Map(reach));
    for (let k = -changes; k <= changes; k += 2) {
      const isInsertion = k === -changes || (k !== changes && reach.get(k - 1) < reach.get(k + 1));
      let x = isInsertion ? reach.get(k + 1) : reach.get(k - 1) + 1;
      while (x < old.length && x - k < recent.length && old[x] === recent[x - k]) x += 1;
      reach.set(k, x);
      if (x >= old.length && x - k >= recent.length) return backtrack(trace, old, recent);
    }
  }
  return null;
}

function backtrack(trace, old, recent) {
  const steps = [];
  let x = old.length, y = recent.length;
  for (let changes = trace.length - 1; changes >= 0; changes -= 1) {
    const reach = trace[changes], k = x - y;
    const isInsertion = k === -changes || (k !== changes && reach.get(k - 1) < reach.get(k + 1));
    const fromK = isInsertion ? k + 1 : k - 1, fromX = reach.get(fromK), fromY = fromX - fromK;
    while (x > fromX && y > fromY && x > 0 && y > 0) { x -= 1; y -= 1; steps.push({ kind: " ", line: old[x] }); }
    if (!changes) break;
    if (isInsertion) { y -= 1; steps.push({ kind: "+", line: recent[y] }); } else { x -= 1; steps.push({ kind: "-", line: old[x] }); }
  }
  return steps.reverse();
}
