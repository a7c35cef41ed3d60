"use strict";
// Restores a value's line endings, which a textarea normalises. Unchanged lines keep their own, and new lines take that
// of the line above.

const asTyped = text => text.replace(/\r\n?/g, "\n");

function withLineEnds(original, typed) {
  if (typed === asTyped(original)) return original;
  if (!original.includes("\r")) return typed;
  const parts = original.split(/(\r\n|\r|\n)/), lines = parts.filter((_, index) => index % 2 === 0);
  const ends = parts.filter((_, index) => index % 2);
  let at = 0, end = ends[0] ?? "\n";
  const kept = differences(lines, typed.split("\n")).flatMap(({ kind, line }) => {
    if (kind !== "+") { end = ends[at] ?? end; at += 1; }
    return kind === "-" ? [] : [line, end];
  });
  return kept.slice(0, -1).join("");
}
