"""The key prefix that `--namespace` adds to requests and removes from responses.

    KV, Watch, Lock, Election, a role's permissions   keys are rewritten in both directions
    LeaseTimeToLive, RoleGet                          keys and permissions outside the namespace are omitted
    Snapshot                                          refused with PERMISSION_DENIED
    unknown methods                                   refused with UNIMPLEMENTED
    other calls, the paths in `member_pages.py`       forwarded
    other paths outside /v3                           status 404

The proxy itself limits requests to --max-request-bytes plus 512 KiB, and drops unknown protobuf fields. As with etcd's
proxy, a transaction that puts a key and deletes an open-ended range containing it is refused as a duplicate.
"""
