"""Files for the tests of `import`."""

from dualmode.ctl.keyspace import key_files

#: What `etcdctl get --prefix -w json` prints with a flag, if the keys "a" and "b" have the value "v".
INCOMPLETE_OUTPUTS = {
    "--keys-only": b'{"header": {}, "kvs": [{"key": "YQ==", "version": 1}, {"key": "Yg==", "version": 1}], "count": 2}',
    "--limit": b'{"header": {}, "kvs": [{"key": "YQ==", "version": 1, "value": "dg=="}], "more": true, "count": 2}',
}


def file_of(pairs: dict[bytes, bytes]) -> bytes:
    lines = key_files.SEPARATOR.join(key_files.entry(*pair) for pair in pairs.items())
    return key_files.header(7) + lines + key_files.FOOTER
