// Uses npm's etcd3 through a restart. Arguments: the URL, and the files of the CA, the certificate and the key.
// It prints "restart", and continues when a line on its input says that the member is back.
const assert = require("assert");
const { once } = require("events");
const { readFileSync } = require("fs");
const { setTimeout: sleep } = require("timers/promises");
const { Etcd3, EtcdLockFailedError } = require("etcd3");

async function main(hosts, ...files) {
  const [rootCertificate, certChain, privateKey] = files.map(file => readFileSync(file));
  const client = new Etcd3({ hosts, credentials: { rootCertificate, certChain, privateKey } });
  const values = [];
  const watcher = await client.watch().key("watched").create();
  watcher.on("put", kv => values.push(kv.value.toString()));
  const lease = client.lease(60);
  lease.on("lost", assert.ifError);
  await lease.put("leased").value("x");
  const lock = await client.lock("lock").ttl(60).acquire();
  await client.put("watched").value("before");

  console.log("restart");
  await once(process.stdin, "data");
  while ((await client.get("leased").string().catch(() => "unreachable")) === "unreachable") await sleep(200);

  await client.put("watched").value("after");
  while (!values.includes("after")) await sleep(20);
  assert.deepEqual(values, ["before", "after"]);
  assert.equal((await lease.keepaliveOnce()).TTL, "60");
  assert.equal(await client.get("leased").string(), "x");
  await assert.rejects(client.lock("lock").acquire(), EtcdLockFailedError);
  await lock.release();
  await client.lock("lock").acquire();
  await lease.revoke();
  assert.equal(await client.get("leased").string(), null);
  console.log("passed");
  process.exit();
}

setTimeout(() => assert.fail("timed out"), 100_000);
main(...process.argv.slice(2));
