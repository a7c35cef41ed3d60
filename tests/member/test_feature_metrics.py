"""The etcd_server_feature_enabled metric."""

from dualmode.config.load import load
from dualmode.config.option import Mode
from dualmode.config.settings import MemberSettings
from dualmode.member.metric_bindings import features


def test_enabled_feature_gates_are_reported() -> None:
    line = ["--feature-gates=SetMemberLocalAddr=true,InitialCorruptCheck=false", "--initial-corrupt-check=false"]
    settings = load("", line, {}).settings(Mode.MEMBER)
    assert isinstance(settings, MemberSettings)
    found = features(settings)
    assert found["SetMemberLocalAddr", "ALPHA"] == found["FastLeaseKeepAlive", "BETA"] == 1
    assert found["InitialCorruptCheck", "ALPHA"] == found["LeaseCheckpoint", "ALPHA"] == 0
