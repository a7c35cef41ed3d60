"""Files for the tests of `import`."""

from dualmode.ctl.keyspace import key_files


def file_of(pairs: dict[bytes, bytes]) -> bytes:
    lines = key_files.SEPARATOR.join(key_files.entry(*pair) for pair in pairs.items())
    return key_files.header(7) + lines + key_files.FOOTER
