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
// type, isList, isMap, isInline}, and `read[type]` decodes special types. A known field without a type is a scalar.
function messageValue(bytes, type, typeOf, read) {
  const fields = fieldsOf(bytes), known = typeOf(type);
  if (!fields) return null;
  const message = new Map();
  for (const { number, kind, value } of fields) {
    const field = known.get(number) ?? { name: `field ${number}`, isGuessed: true };
    const one = field.isMap ? entryOf(value, field, typeOf, read) : fieldValue(kind, value, field, typeOf, read);
    if (one === "" && !field.isList && !(field.isGuessed && message.has(field.name))) continue; // unset
    if (field.isInline && one instanceof Map) for (const [name, inner] of one) message.set(name, inner);
    else if (field.isMap) message.set(field.name, new Map([...(message.get(field.name) ?? []), one]));
    else if (field.isList || (field.isGuessed && message.has(field.name))) message.set(field.name, [message.get(field.name) ?? [], one].flat());
    else message.set(field.name, one);
  }
  return message;
}

function entryOf(bytes, field, typeOf, read) {
  const entry = fieldsOf(bytes) ?? [], part = number => entry.find(it => it.number === number) ?? { kind: 2, value: "" };
  return [keyText(part(1).value), fieldValue(part(2).kind, part(2).value, field, typeOf, read)];
}

function fieldValue(kind, value, { type, isGuessed }, typeOf, read) {
  if (read[type]) return read[type](value);
  if (kind === 0) return String(BigInt.asIntN(64, value));
  if (kind !== 2) return "0x" + Array.from(value, hexOf).reverse().join("");
  const isShortMessage = isGuessed && value[0] === "\n" && fieldsOf(value); // the tag of a string in field 1 is also a newline
  const text = type || isShortMessage ? null : asText(value);
  if (text !== null) return yamlText(text);
  const message = type || isGuessed ? messageValue(value, type, typeOf, read) : null;
  return message ?? (value.length > 64 ? sizeAndChecksum(value) : "0x" + Array.from(value, hexOf).join(""));
}

// Strings that YAML would misread must be quoted. A block of lines cannot begin with a blank or hold other line breaks.
const UNCLEAR = /^[\s\-?:,[\]{}#&*!|>'"%@`]|: |:$| #|\s$|[\r\v\f]|^(true|false|null|yes|no|on|off|~|[\d.+-][\d._e+-]*|0x[\da-f]+)$/i;
const yamlText = text => (text.includes("\n") ? /^\s|[\r\v\f]/ : UNCLEAR).test(text) ? JSON.stringify(text) : text;

// The header of a block says whether the text ends with no line break, one or several.
function scalarLines(text, indent) {
  if (!text.includes("\n")) return [text || '""'];
  const header = text.endsWith("\n\n") ? "|+" : text.endsWith("\n") ? "|" : "|-";
  return [header, ...text.replace(/\n$/, "").split("\n").map(line => indent + line)];
}

// Format a decoded value as lines of YAML.
function yamlLines(value, indent = "") {
  if (Array.isArray(value)) {
    return value.flatMap(one => {
      const [first, ...rest] = yamlLines(one, indent + "  ");
      return [`${indent}- ${first.trimStart()}`, ...rest];
    });
  }
  if (!(value instanceof Map)) return scalarLines(value, indent);
  if (!value.size) return ["{}"];
  return [...value].flatMap(([name, inner]) => {
    if (Array.isArray(inner)) return [`${indent}${name}:`, ...yamlLines(inner, indent)];
    const lines = yamlLines(inner, indent + "  ");
    return inner.size ? [`${indent}${name}:`, ...lines] : [`${indent}${name}: ${lines[0]}`, ...lines.slice(1)];
  });
}

function protobufText(bytes) {
  if (!bytes || asText(bytes) !== null) return null;
  const message = messageValue(bytes, "", () => new Map(), {});
  return message?.size ? yamlLines(message).join("\n") : null;
}
