"use strict";
// Pretty-prints JSON by changing only whitespace, so that large numbers and duplicate keys are preserved.

const PARTS = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s"{}[\],:]+/g;

// Return the formatted text, or null if it is not JSON.
function prettyJson(text) {
  try { JSON.parse(text); } catch { return null; }
  const parts = text.match(PARTS), out = [];
  let depth = 0;
  const newLine = () => out.push("\n", "  ".repeat(depth));
  parts.forEach((part, index) => {
    const isEmpty = /[{[]/.test(part) && /^[}\]]$/.test(parts[index + 1] ?? "");
    if (/^[}\]]$/.test(part)) {
      depth -= 1;
      if (!/^[{[]$/.test(parts[index - 1])) newLine();
    }
    out.push(part);
    if (/^[{[]$/.test(part)) {
      depth += 1;
      if (!isEmpty) newLine();
    } else if (part === ",") newLine(); else if (part === ":") out.push(" ");
  });
  return out.join("");
}
