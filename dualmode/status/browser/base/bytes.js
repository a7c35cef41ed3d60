"use strict";
// Keys and values are represented as strings with one character per byte, which sort in etcd's key order.

// Sorts after every possible key.
const ENDLESS = "\u0100";

const encoded = bytes => btoa(bytes);
const decoded = base64 => atob(base64 || "");
const fromText = text => { // in chunks, because the number of function arguments is limited
  const bytes = new TextEncoder().encode(text), parts = [];
  for (let at = 0; at < bytes.length; at += 8192) parts.push(String.fromCharCode(...bytes.subarray(at, at + 8192)));
  return parts.join("");
};
const toBytes = bytes => Uint8Array.from(bytes, character => character.charCodeAt(0));

// Return the bytes as text if they are printable UTF-8, or else null.
function asText(bytes) {
  try {
    const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(toBytes(bytes));
    return /[\0-\x08\x0e-\x1f]/.test(text) ? null : text;
  } catch { return null; }
}

const hexOf = character => character.charCodeAt(0).toString(16).padStart(2, "0");

// Stand in for bytes that are not displayed. The checksum (32-bit FNV-1a) makes a diff mark a change among them.
function sizeAndChecksum(bytes) {
  let sum = 0x811c9dc5;
  for (let at = 0; at < bytes.length; at += 1) sum = Math.imul(sum ^ bytes.charCodeAt(at), 0x01000193);
  return `${size(bytes.length)} with checksum ${(sum >>> 0).toString(16).padStart(8, "0")}`;
}

// Format a key for display, escaping bytes as \x00 if it is not text.
const keyText = key => asText(key) ?? key.replace(/[^ -~]/g, it => "\\x" + hexOf(it));

// A text field can hold neither binary data nor line breaks, so a key with either is edited with \x00 escapes.
const needsEscapes = key => asText(key) === null || /[\r\n]/.test(key);
const keyToType = key => keyText(needsEscapes(key) ? key.replace(/[\r\n]|\\(?=x[0-9a-f]{2})/g, it => "\\x" + hexOf(it)) : key);

// Convert the text of a field that began as `keyToType(original)` to a key.
const typedKey = (typed, original) => needsEscapes(original)
  ? fromText(typed).replace(/\\x([0-9a-f]{2})/g, (_, hex) => String.fromCharCode(parseInt(hex, 16))) : fromText(typed);

// Return the first key after all keys with this prefix.
function endOf(prefix) {
  const stripped = prefix.replace(/\xff+$/, "");
  return stripped ? stripped.slice(0, -1) + String.fromCharCode(stripped.charCodeAt(stripped.length - 1) + 1) : ENDLESS;
}

// Encode a key for the URL fragment, keeping it readable where possible, and decode it again.
const toAddress = key => key.replace(/[^\w/.:@=,~-]/g, it => "%" + hexOf(it));
const fromAddress = text => text.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)));

const sizeUnits = ["B", "kB", "MB", "GB", "TB"];

function size(bytes) {
  let index = 0, value = Number(bytes || 0);
  while (value >= 1000 && index < sizeUnits.length - 1) { value /= 1000; index += 1; }
  return (value < 10 && index ? value.toFixed(1) : Math.round(value)) + " " + sizeUnits[index];
}
