"use strict";
// A hex dump with 16 bytes per line, followed by their printable characters.

const HEX_BYTES = 65536;

// Dump up to HEX_BYTES, from the offset `start`.
function hexLines(bytes, start = 0) {
  const lines = start ? [`... ${size(start)} before`] : [], end = start + HEX_BYTES;
  for (let at = start; at < Math.min(bytes.length, end); at += 16) {
    const some = bytes.slice(at, at + 16), hex = Array.from(some, hexOf);
    const halves = [hex.slice(0, 8).join(" "), hex.slice(8).join(" ")].map(half => half.padEnd(23));
    lines.push(`${at.toString(16).padStart(6, "0")}  ${halves.join("  ")}  ${some.replace(/[^ -~]/g, "·")}`);
  }
  if (bytes.length > end) lines.push(`... and another ${sizeAndChecksum(bytes.slice(end))}`);
  return lines.join("\n");
}
