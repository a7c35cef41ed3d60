"use strict";
// Requests to the JSON gateway and the status endpoints, as the signed-in user. Every request has a timeout.

// The timeout is just above etcd's own request timeout of 7 s.
const session = { user: decodeURIComponent(document.body.dataset.user), token: "", hasReadKeys: false, isSerializable: false, timeoutSeconds: 8 };

// An error response from the server.
class ServerError extends Error {
  constructor(status, message) { super(message.replace(/^(etcdserver|mvcc|auth): /, "")); this.status = status; }
}

class NoResponse extends Error {}

// `dualmode status-page` requires the secret in its URL with every request.
const secret = new URLSearchParams(location.search).get("secret");

const requestHeaders = () => ({
  "content-type": "application/json", ...(session.token && { authorization: session.token }), ...(secret && { "dualmode-secret": secret }),
});

async function send(path, options, seconds) {
  const controller = new AbortController(), timer = setTimeout(() => controller.abort(), 1000 * seconds);
  try {
    const response = await fetch(path, { ...options, headers: requestHeaders(), signal: controller.signal });
    session.hasReadKeys ||= response.ok && path.includes("/kv/");
    return { status: response.status, text: await response.text() };
  } catch {
    throw new NoResponse(controller.signal.aborted ? `no response within ${seconds} s` : "no connection to the server");
  } finally { clearTimeout(timer); }
}

function read({ status, text }) {
  let result;
  try { result = JSON.parse(text); } catch { result = { message: text.trim().slice(0, 200) }; }
  if (status === 200) return result;
  throw new ServerError(status, result.message || result.error || result.reason || `HTTP status ${status}`);
}

const call = async (method, request = {}, seconds = session.timeoutSeconds) =>
  read(await send("/v3/" + method, { method: "POST", body: JSON.stringify(request) }, seconds));

const statusPage = async (path, seconds = session.timeoutSeconds) => read(await send(path, {}, seconds));

const isDenied = error => /permission denied/.test(error.message);

// etcd denies a certificate without a common name, instead of asking for a user.
const needsSignIn = error => error instanceof ServerError &&
  (/user name is empty|invalid auth token|revision (in header|of auth store) is old/.test(error.message) || (!session.user && isDenied(error)));

// Decode a KeyValue. Revisions stay strings, because they can exceed JavaScript's integer precision.
const pair = kv => ({ ...kv, key: decoded(kv.key), value: decoded(kv.value), lease: kv.lease || "" });

// Build a range request. Without a leader, reads are serializable so that this member can still serve them.
const rangeOf = (from, to, options = {}) => ({
  key: encoded(from || "\0"), range_end: to ? encoded(to === ENDLESS ? "\0" : to) : "",
  ...(session.isSerializable && { serializable: true }), ...options,
});

const rangeResult = result => ({
  kvs: (result.kvs || []).map(pair), more: Boolean(result.more), count: Number(result.count || 0), revision: result.header?.revision,
});

const range = async (from, to, options) => rangeResult(await call("kv/range", rangeOf(from, to, options)));
const getKey = async (key, options) => (await range(key, "", options)).kvs[0];

// Ranges are read page by page. Each page's limit is derived from the previous page's size, to keep responses near
// PAGE_BYTES.
const PAGE_BYTES = 500_000, PAGE_KEYS = 1000;

async function* pages(from, to, options = {}) {
  let limit = options.keys_only ? PAGE_KEYS : 10;
  while (from < to) {
    let page;
    try {
      page = await range(from, to, { limit, ...options });
    } catch (error) {
      if (limit === 1 || !/--max-range-/.test(error.message)) throw error;
      limit = Math.floor(limit / 2);
      continue;
    }
    yield page;
    if (!page.more || !page.kvs.length) return;
    from = page.kvs[page.kvs.length - 1].key + "\0";
    const bytes = page.kvs.reduce((sum, kv) => sum + kv.key.length + kv.value.length, 1);
    limit = Math.max(1, Math.min(PAGE_KEYS, 4 * limit, Math.floor(limit * PAGE_BYTES / bytes)));
  }
}
