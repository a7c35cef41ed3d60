"""Code that was written for another client fails loudly where it would otherwise store the wrong thing."""

import pytest

import dualmode


def test_the_id_of_an_ungranted_lease_is_refused_but_a_plain_zero_means_no_lease(shared_member):
    with shared_member.client() as etcd:
        lease = etcd.lease(20)
        assert lease.id == 0
        for write in (etcd.put, etcd.put_if_missing, dualmode.Put):
            with pytest.raises(RuntimeError, match="not been granted"):
                write("ported/worker", "up", lease=lease.id)
        with pytest.raises(RuntimeError, match="not been granted"):
            etcd.put("ported/worker", "up", lease=int(lease.id))
        assert etcd.get("ported/worker") is None
        etcd.put("ported/worker", "up", lease=0)
        with lease:
            etcd.put("ported/worker", "up", lease=lease.id)
        assert etcd.get("ported/worker") is None


@pytest.mark.parametrize(
    "create", [lambda etcd: etcd.register("ported/a", "up"), lambda etcd: etcd.lead("ported/a", "me", print)]
)
def test_a_recipe_that_is_never_entered_warns_at_the_callers_line(shared_member, create):
    with shared_member.client() as etcd, pytest.warns(UserWarning, match="ported/a.*never started") as caught:
        create(etcd)
    assert [one.filename for one in caught if "ported/a" in str(one.message)] == [__file__]


def test_a_recipe_that_was_entered_closed_or_refused_does_not_warn(shared_member, recwarn):
    with shared_member.client() as etcd:
        with etcd.register("ported/b", "up"):
            pass
        etcd.register("ported/b", "up").close()
        with pytest.raises(TypeError):
            etcd.register("ported/b", 5)
    assert not [one for one in recwarn if "ported/b" in str(one.message)]
