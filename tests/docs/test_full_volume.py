"""The recovery page brings writes back to a member whose own store has filled its volume."""

import pytest

from tests.docs.reader import open_reader
from tests.storage.engines.writing import ENGINES

#: Kept and unwanted keys alternate, so that every file of the store has to be rewritten. The first refusals end by
#: themselves, because the member deletes WAL files.
FILL = """$PYTHON - {value_bytes} >kept <<'END'
import base64, httpx, os, shutil, sys, time
size, kept, refusals = int(sys.argv[1]), 0, 0
count = min(64, 200_000 // size)
text = lambda data: base64.b64encode(data).decode()
with httpx.Client(trust_env=False, timeout=60) as client:
    while refusals < 20:
        keys = [b"%s/%08d" % (prefix, kept + one) for one in range(count) for prefix in (b"kept", b"old")]
        puts = [dict(request_put=dict(key=text(key), value=text(os.urandom(size)))) for key in keys]
        response = client.post("http://127.0.0.1:2379/v3/kv/txn", json=dict(success=puts))
        if response.is_success:
            kept, refusals = kept + count, 0
        else:
            assert "database space exceeded" in response.text, response.text
            refusals += 1
            time.sleep(0.3)
assert shutil.disk_usage("m1.etcd").free > 256 * 2**20 // 20, "the writes have used half of the reserve"
print(kept)
END"""


@pytest.mark.slow
@pytest.mark.full
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("value_bytes", [1000, 4000, 50_000])
def test_deleting_compacting_and_defragmenting_fit_into_the_reserve(tmp_path, monkeypatch, engine, value_bytes):
    monkeypatch.setattr("tests.docs.reader.TIMEOUT_SECONDS", 400)  # Filling the volume is one command.
    with open_reader(tmp_path) as reader:
        reader.run("mkdir m1.etcd; mount -t tmpfs -o size=256m,mode=700 tmpfs m1.etcd")
        reader.run(f"dualmode member --name m1 --storage-engine {engine} 2>m1.log &")
        reader.run("until dualmode ctl endpoint health; do sleep 1; done")
        reader.follow("recover/disk-full", {"Symptom": FILL.format(value_bytes=value_bytes)})
        reader.run("dualmode ctl put hello again", "OK")
        counted = reader.run("dualmode ctl get kept/ --prefix --count-only -w fields")
        assert f'"Count" : {(tmp_path / "kept").read_text()}' in counted
        assert int(reader.run("df --output=pcent m1.etcd | tr -dc 0-9")) < 75
