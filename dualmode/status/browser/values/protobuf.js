"use strict";
// Decodes protobuf without a schema. Fields are shown by number unless their names are known, and nesting is guessed.

// Return a message's fields as {number, kind, value}, or null if it is invalid. Varints are BigInts; the rest are
// bytes.
function fieldsOf(bytes) {
  const fields = [];
  let at = 0;
  const varint = () => {
    for (let value = 0n, shift = 0n; at < bytes.length && shift < 70n; shift += 7n) {
      const byte = bytes.charCodeAt(at);
      at += 1;
      value |= BigInt(byte & 127) << shift;
      if (byte < 128) return value;
    }
    return null;
  };
  const take = length => {
    at += length;
    return at <= bytes.length ? bytes.slice(at - length, at) : null;
  };
  while (at < bytes.length) {
    const tag = varint(), number = Number((tag ?? 0n) >> 3n), kind = Number((tag ?? 0n) & 7n);
    const value = !number ? null : kind === 0 ? varint() : kind === 1 ? take(8) : kind === 5 ? take(4) : kind === 2 ? take(Number(varint() ?? NaN)) : null;
    if (value === null) return null;
    fields.push({ number, kind, value });
  }
  return fields;
}

// Decode a message into a Map of strings, lists and Maps. `typeOf(type)` gives the known fields by number, as {name,
// type, isList, isMap, isInline}, and `read[type]` decodes special types.
function messageValue(bytes, type, typeOf, read) {
  const fields = fieldsOf(bytes), known = typeOf(type);
  if (!fields) return null;
  const message = new Map();
  for (const { number, kind, value } of fields) {
    const field = known.get(number) ?? { name: `field ${number}` };
    const one = field.isMap ? entryOf(value, field, typeOf, read) : fieldValue(kind, value, field.type, typeOf, read);
    if (one === "" || one?.size === 0) continue; // unset
    if (field.isInline && one instanceof Map) for (const [name, inner] of one) message.set(name, inner);
    else if (field.isMap) message.set(field.name, new Map([...(message.get(field.name) ?? []), one]));
    else if (field.isList || (!known.has(number) && message.has(field.name))) message.set(field.name, [message.get(field.name) ?? [], one].flat());
    else message.set(field.name, one);
  }
  return message;
}

function entryOf(bytes, { type }, typeOf, read) {
  const entry = fieldsOf(bytes) ?? [], part = number => entry.find(it => it.number === number) ?? { kind: 2, value: "" };
  return [keyText(part(1).value), fieldValue(part(2).kind, part(2).value, type, typeOf, read)];
}

function fieldValue(kind, value, type, typeOf, read) {
  if (read[type]) return read[type](value);
  if (kind === 0) return String(BigInt.asIntN(64, value));
  if (kind !== 2) return "0x" + Array.from(value, hexOf).reverse().join("");
  const isShortMessage = value[0] === "\n" && fieldsOf(value); // the tag of a string in field 1 is also a newline
  const text = type || isShortMessage ? null : asText(value);
  return (text === null ? null : yamlText(text)) ?? messageValue(value, type, typeOf, read) ?? (value.length > 64 ? size(value.length) : "0x" + Array.from(value, hexOf).join(""));
}

// Strings that YAML would misread must be quoted.
const UNCLEAR = /^[\s\-?:,[\]{}#&*!|>'"%@`]|: |:$| #|\s$|^(true|false|null|yes|no|on|off|~|[\d.+-][\d._e+-]*)$/i;
const yamlText = text => UNCLEAR.test(text) && !text.includes("\n") ? JSON.stringify(text) : text;

// Format a decoded value as lines of YAML.
function yamlLines(value, indent = "") {
  if (Array.isArray(value)) {
    return value.flatMap(one => {
      const [first, ...rest] = yamlLines(one, indent + "  ");
      return [`${indent}- ${first.trimStart()}`, ...rest];
    });
  }
  if (!(value instanceof Map)) return value.includes("\n") ? ["|", ...value.replace(/\n$/, "").split("\n").map(line => indent + line)] : [value];
  return [...value].flatMap(([name, inner]) => {
    if (Array.isArray(inner)) return [`${indent}${name}:`, ...yamlLines(inner, indent)];
    const lines = yamlLines(inner, indent + "  ");
    return inner instanceof Map ? [`${indent}${name}:`, ...lines] : [`${indent}${name}: ${lines[0]}`, ...lines.slice(1)];
  });
}

function protobufText(bytes) {
  if (!bytes || asText(bytes) !== null) return null;
  const message = messageValue(bytes, "", () => new Map(), {});
  return message?.size ? yamlLines(message).join("\n") : null;
}
