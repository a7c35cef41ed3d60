"use strict";
// The selected key or folder. It is stored in the URL fragment, so that links and the browser's Back button work.

const details = byId("value");
let panel = null;

async function choose(key, isFolder) {
  const hash = `#${isFolder ? "folder" : "key"}=${toAddress(key)}`;
  if (location.hash !== hash) history.pushState(null, "", hash);
  tree.choose(key, isFolder);
  notify("");
  await showPanel(key, isFolder);
  if (!isFolder && matchMedia("(max-width: 700px)").matches) details.scrollIntoView({ block: "start" }); // on narrow screens the panel is below the tree
}

// The previous panel stays visible until the new one has loaded.
async function showPanel(key, isFolder) {
  panel?.leave();
  details.setAttribute("aria-busy", "true");
  const opened = panel = isFolder ? new FolderPanel(key) : new KeyPanel(key);
  try { await runQueries(opened.queries()); } catch (error) { opened.place.append(element("p", { className: "bad" }, capital(error.message) + ".")); }
  if (opened !== panel) return;
  details.replaceChildren(opened.place);
  details.removeAttribute("aria-busy");
}

async function readAddress() {
  const [, kind, name] = /^#(key|folder)=(.*)$/s.exec(location.hash) ?? [];
  const key = fromAddress(name ?? ""), isFolder = kind !== "key";
  if (kind) await tree.reveal(key, isFolder); else tree.choose(key, isFolder);
  await showPanel(key, isFolder);
}

byId("all").onclick = () => choose("", true);
addEventListener("popstate", readAddress);
follow(() => panel?.queries() ?? []);
