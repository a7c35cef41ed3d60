"""The reading of age key files."""

import pytest

from dualmode.backups.format.encryption import decrypt_bytes, encrypt_bytes
from dualmode.errors import StartError

pyrage = pytest.importorskip("pyrage", reason="pip install 'dualmode[backup]'")


@pytest.mark.parametrize("encoding", ["utf-16", "latin-1"])
def test_a_key_file_in_another_encoding_is_read_once_it_is_saved_as_utf8(tmp_path, encoding):
    identity, file = pyrage.x25519.Identity.generate(), tmp_path / "key.txt"
    encrypted = encrypt_bytes(b"data", [identity.to_public()])
    text = f"# cl\u00e9\n{identity}\n"
    file.write_text(text, encoding=encoding)
    with pytest.raises(StartError, match="save the file as UTF-8"):
        decrypt_bytes(encrypted, file, "backup")
    file.write_text(text, encoding="utf-8")
    assert decrypt_bytes(encrypted, file, "backup") == b"data"
