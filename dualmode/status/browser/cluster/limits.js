"use strict";
// Usage of the prefix quotas, refreshed while the section is open.

const limitsPlace = byId("limits"), USAGE_SECONDS = 2;

async function showLimits() {
  const place = limitsPlace.querySelector("div");
  try {
    const { prefixes = [] } = await call("limits/prefixes");
    const rows = prefixes.map(usageRow);
    place.replaceChildren(rows.length ? element("table", {}, head("Prefix", "Keys", "Bytes", ""), element("tbody", {}, ...rows))
      : quiet(`No prefix${access.isRoot ? "" : " that you may read"} has a limit (--max-prefix-keys, --max-prefix-bytes).`));
  } catch (error) {
    place.replaceChildren(quiet(error.status === 404 || error.status === 501 ? "This server does not support prefix quotas." : capital(error.message) + "."));
  }
}

function usageRow({ prefix, keys, max_keys: maxKeys, bytes, max_bytes: maxBytes, is_being_counted: isBeingCounted }) {
  const isFull = [[keys, maxKeys], [bytes, maxBytes]].some(([used = 0, most]) => most && Number(used) >= Number(most));
  return element("tr", {}, element("td", { className: "key" }, decoded(prefix) ? keyText(decoded(prefix)) : "all keys"),
    element("td", {}, usedText(keys, maxKeys)), element("td", {}, usedText(bytes, maxBytes)),
    element("td", { className: "warning" }, isBeingCounted ? "being counted" : isFull ? "full" : ""));
}

const usedText = (used = 0, most) => Number(used).toLocaleString("en") + (most ? ` of ${Number(most).toLocaleString("en")}` : "");

onForget(() => emptySection(limitsPlace));
limitsPlace.ontoggle = async () => {
  while (limitsPlace.open) {
    await showLimits();
    await new Promise(resolve => setTimeout(resolve, 1000 * USAGE_SECONDS));
  }
};
