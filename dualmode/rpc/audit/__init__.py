"""The audit log (`--audit-log`): one JSON line per client request, without values or secrets.

Three fields mark an incomplete record:

    other_writes  the `count` of a transaction's writes that did not fit in `operations`, and a range that covers them
    truncated     a key or name was cut, or operations were left out
    unreadable    the request was malformed or too large; the record has the keys that could be read from its start
"""
