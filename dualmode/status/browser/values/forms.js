"use strict";
// The display formats of a value. Each returns the text, or null if the value is not in that format.

const FORMS = {
  Kubernetes: bytes => kubernetesText(bytes),
  JSON: bytes => /^\s*[[{]/.test(bytes) ? prettyJson(asText(bytes) ?? "") : null,
  Protobuf: bytes => protobufText(bytes),
  Text: bytes => asText(bytes),
  Hex: bytes => hexLines(bytes),
};

// Return both values as text, in the most readable format that shows a difference. Formatted text comes first, because
// stored JSON is often a single line, but it omits whitespace and unset fields.
function comparedTexts(before, after) {
  const readableText = bytes => FORMS.Kubernetes(bytes) ?? FORMS.JSON(bytes) ?? FORMS.Protobuf(bytes) ?? FORMS.Text(bytes);
  for (const read of [readableText, FORMS.Text]) {
    const texts = [read(before), read(after)];
    if (!texts.includes(null) && (texts[0] !== texts[1] || before === after)) return texts;
  }
  let same = 0;
  while (same < before.length && before[same] === after[same]) same += 1;
  const start = same < HEX_BYTES || before === after ? 0 : same - same % 16;
  return [hexLines(before, start), hexLines(after, start)];
}

function changedLines(before, after) {
  const lines = differences(...comparedTexts(before, after).map(text => text.split("\n")));
  return lines.map(({ kind, line }) => element(kind === "-" ? "del" : kind === "+" ? "ins" : "span", {}, `${kind} ${line}`));
}
