"""The page on two sites works as written."""

import pytest

from tests.docs.reader import open_reader

#: The page starts each process in the background, so `$!` is the last one that it has started.
WRITE_AT_THE_FIRST_SITE = """first=$!
until dualmode ctl --endpoints http://127.0.0.1:12379 endpoint health; do sleep 1; done
dualmode ctl --endpoints http://127.0.0.1:12379 put hello first"""
WRITE_TO_BOTH_COPIES = """learner=$!
dualmode ctl --endpoints http://127.0.0.1:12379 put hello last
until dualmode ctl --endpoints http://127.0.0.1:22379 get hello --consistency s | grep last; do sleep 1; done
until dualmode backup check backups | grep 'reach revision 3'; do sleep 1; done"""
KILL_THE_FIRST_SITE = "kill -9 $first; wait $first || true"
#: The page leaves these steps to the restore procedure.
RESTORE_THE_BACKUP = """dualmode member --data-dir second.etcd --await-restore &
dualmode restore backups --wait 1m --apply"""
STOP_THE_LEARNER = "kill $learner; wait $learner || true"


@pytest.mark.full
def test_either_copy_takes_over_with_the_last_write(tmp_path):
    """The first site serves at port 12379, the learner at 22379, and the restored backup at 2379."""
    before = {
        "Continuous backup to the second site": WRITE_AT_THE_FIRST_SITE,
        "Activating the backup": f"{WRITE_TO_BOTH_COPIES}\n{KILL_THE_FIRST_SITE}\n{RESTORE_THE_BACKUP}",
        "Activating the learner": STOP_THE_LEARNER,
    }
    with open_reader(tmp_path) as reader:
        reader.follow("two-sites", before)
        for port in (2379, 22379):
            ctl = f"dualmode ctl --endpoints http://127.0.0.1:{port}"
            reader.run(f"{ctl} put other 1; {ctl} get hello", "... hello last ...")
