"use strict";
// A hex dump with 16 bytes per line, followed by their printable characters.

const HEX_BYTES = 65536;

function hexLines(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, HEX_BYTES); at += 16) {
    const some = bytes.slice(at, at + 16), hex = Array.from(some, hexOf);
    const halves = [hex.slice(0, 8).join(" "), hex.slice(8).join(" ")].map(half => half.padEnd(23));
    lines.push(`${at.toString(16).padStart(6, "0")}  ${halves.join("  ")}  ${some.replace(/[^ -~]/g, "·")}`);
  }
  if (bytes.length > HEX_BYTES) lines.push(`... and ${size(bytes.length - HEX_BYTES)} more`);
  return lines.join("\n");
}
