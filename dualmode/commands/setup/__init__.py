"""`dualmode setup`: one directory on the administrator's machine, and one file for each host.

The directory's state is `cluster.yml`, `authorities/`, `issued/`, `revoked/`, `crl.pem`, `passwords`, `program.zip`
and `state.json`. Everything else is derived from it.

A command loads the files (`directory.py`), changes the state in memory (`deployment.py`),
derives the rest (`outputs.py`), and writes what differs. So a dry run is the same command without the last step, and a
repeated command finishes an interrupted one. Keys in `authorities/` and `issued/` are never replaced or deleted.

`setup` never logs in to a host. The operator delivers each host's file, and `host/` is the program in it. A host runs a
member or a proxy. Both report what they have loaded, and `status.py` checks that against a summary of the directory.

A new CA takes these steps, each of which works while other hosts are one step behind:

    step          hosts trust    hosts' certificates          the next step needs
    announced     both           from the old CA              all members to trust both
    presented     both           from the new CA              all members and users to use new certificates
    finished      the new CA     from the new CA

The first step is skipped if the old CA can cross-sign the new one, because new certificates are then valid under both.
"""
