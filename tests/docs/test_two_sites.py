"""The page for two sites works as written."""

import re

import pytest

from tests.campaigns.runbooks.page import ROOT
from tests.docs.reader import open_reader

PUT = """until dualmode ctl --endpoints http://127.0.0.1:12379 endpoint health; do sleep 1; done
dualmode ctl --endpoints http://127.0.0.1:12379 put hello first"""
LOSE_THE_FIRST_SITE = """learner=$!
dualmode ctl --endpoints http://127.0.0.1:12379 put hello last
until dualmode ctl --endpoints http://127.0.0.1:22379 get hello --consistency s | grep last; do sleep 1; done
until dualmode backup check backups | grep 'reach revision 3'; do sleep 1; done
kill -9 $first; wait $first || true
dualmode backup prepare backups; dualmode backup restore backups --data-dir second.etcd
dualmode member --data-dir second.etcd &
until dualmode ctl endpoint health; do sleep 1; done"""


@pytest.mark.slow
def test_either_copy_takes_over_with_the_last_write(tmp_path):
    page = (ROOT / "docs" / "two-sites.md").read_text(encoding="utf-8")
    first = re.search(r"^    dualmode member --name first.*?&$", page, re.MULTILINE | re.DOTALL)[0]
    before = {
        "Continuous backup to the second site": f"{first}\nfirst=$!\n{PUT}",
        "Activating the backup": LOSE_THE_FIRST_SITE,
        "Activating the learner": "kill $learner; wait $learner || true",
    }
    with open_reader(tmp_path) as reader:
        reader.follow("two-sites", before)
        for port in (2379, 22379):
            ctl = f"dualmode ctl --endpoints http://127.0.0.1:{port}"
            reader.run(f"{ctl} put other 1; {ctl} get hello", "... hello last ...")
