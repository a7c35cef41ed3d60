"use strict";
// Shows Kubernetes objects, stored as protobuf after "k8s\0", as YAML. Fields missing from `kubernetes_types.js` are
// shown by number.

const FIELD = /(\d+) ([^\s:[{]+)(\[\])?(\{\})?(?::(\w+))?/g;

const kubernetesTypes = new Map(KUBERNETES_TYPES.split("\n").filter(Boolean).map(line => {
  const fields = [...line.matchAll(FIELD)].map(([, number, name, isList, isMap, type]) => [Number(number), { name, type, isList, isMap, isInline: name === "^" }]);
  return [line.slice(0, line.indexOf(" ")), new Map(fields)];
}));

// Field 1 of every object is its metadata.
const kubernetesType = type => kubernetesTypes.get(type) ?? (type === "object" ? new Map([[1, { name: "metadata", type: "Meta" }]]) : new Map());

const partOf = (bytes, number) => fieldsOf(bytes)?.find(it => it.number === number)?.value;

const KUBERNETES_VALUES = {
  Bool: value => String(value !== 0n),
  Raw: value => asText(partOf(value, 1) ?? "") ?? "",
  Quantity: value => partOf(value, 1) ?? "",
  IntOrString: value => partOf(value, 1) ? partOf(value, 3) ?? "" : String(partOf(value, 2) ?? ""),
  Time: value => {
    const seconds = Number(partOf(value, 1) ?? 0n);
    return seconds > 0 ? new Date(1000 * seconds).toISOString().replace(".000Z", "Z") : "";
  },
};

function kubernetesText(bytes) {
  if (!bytes.startsWith("k8s\0")) return null;
  const envelope = bytes.slice(4), kind = partOf(partOf(envelope, 1) ?? "", 2) ?? "", raw = partOf(envelope, 2) ?? "";
  const object = messageValue(raw, kubernetesTypes.has(kind) ? kind : "object", kubernetesType, KUBERNETES_VALUES);
  if (!object) return null;
  return yamlLines(new Map([["apiVersion", partOf(partOf(envelope, 1) ?? "", 1) ?? ""], ["kind", kind], ...object])).join("\n");
}
