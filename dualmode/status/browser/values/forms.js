"use strict";
// The display formats of a value. Each returns the text, or null if the value is not in that format.

const FORMS = {
  Kubernetes: bytes => kubernetesText(bytes),
  JSON: bytes => /^\s*[[{]/.test(bytes) ? prettyJson(asText(bytes) ?? "") : null,
  Protobuf: bytes => protobufText(bytes),
  Text: bytes => asText(bytes),
  Hex: bytes => hexLines(bytes),
};

// Diffs compare the formatted text, because stored JSON is often a single line.
const readableText = bytes => FORMS.Kubernetes(bytes) ?? FORMS.JSON(bytes) ?? FORMS.Protobuf(bytes) ?? FORMS.Text(bytes) ?? FORMS.Hex(bytes);

function changedLines(before, after) {
  const lines = differences(readableText(before).split("\n"), readableText(after).split("\n"));
  return lines.map(({ kind, line }) => element(kind === "-" ? "del" : kind === "+" ? "ins" : "span", {}, `${kind} ${line}`));
}
