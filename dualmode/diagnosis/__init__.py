"""Name a cluster's problems and their remedies.

    problems        declares each problem, with its severity, its page and the problems that it explains
    checks          one member's `Observation` -> its findings
    comparison      all members' findings, and what `ctl` saw of the endpoints -> the cluster's findings
    pages           the recovery pages, for `dualmode help PROBLEM`

Only `pages` and `document` do I/O. `member/diagnosis/` and `ctl/diagnosis/queries.py` collect the facts.
"""
