"""The files of one restore on one member."""

from dualmode.api import dualmodepb
from dualmode.member.directory import store_directories
from dualmode.member.restore.upload import Upload


def test_a_failure_is_reported_only_once_the_space_is_free(tmp_path, monkeypatch):
    """The event loop reads `error` while a thread deletes the files."""
    upload, errors_while_deleting = Upload(tmp_path, dualmodepb.RestoreRequest(id=1)), []
    monkeypatch.setattr(store_directories, "drop_staged", lambda *_: errors_while_deleting.append(upload.error))
    upload.fail("damaged")
    assert (errors_while_deleting, upload.error) == ([""], "damaged")
