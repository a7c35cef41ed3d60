"""The lease service, lease expiry and the forwarding of keep-alives to the leader.

Grants and revocations go through the log (`service.py`). Only the leader tracks time (`lessor.py`), and it proposes to
revoke what has expired (`expiry.py`). A follower queues keep-alives (`renewals.py`) and sends them to the leader
(`cluster_leader.py`). A keep-alive needs no log entry, unless its lease has a checkpoint (`checkpoints.py`).

Read `lessor.py` first: it decides when a lease expires, also after a change of leader.
"""
