"""A real kube-apiserver and a real Patroni on the administrator's machine, with their directories from `setup`."""

import json
import re

from tests.system.platforms.machines import GATEWAY

_PKI = "/etc/kubernetes/pki/dualmode"
_API = "curl -sfk --max-time 60 -H 'Authorization: Bearer secret' https://127.0.0.1:6443"
_PATRONI = {
    "scope": "shop",
    "name": "primary",
    "restapi": {"listen": f"{GATEWAY}:8008", "connect_address": f"{GATEWAY}:8008"},
    "etcd3": {"hosts": ["p1:2379", "p2:2379"], "use_proxies": True, "protocol": "https"}
    | {
        "cacert": "/etc/patroni/own/ca.pem",
        "cert": "/etc/patroni/own/client.pem",
        "key": "/etc/patroni/own/client-key.pem",
    },
    "bootstrap": {"dcs": {"ttl": 30}},
    "postgresql": {
        "listen": "127.0.0.1:5432",
        "connect_address": f"{GATEWAY}:5432",
        "data_dir": "/var/lib/postgresql/shop",
        "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
    },
}


class Applications:
    """Both programs. `printed` is the output of `dualmode setup user --kubernetes`."""

    def __init__(self, enclosure, printed):
        self._shell, self._count = enclosure, 0
        enclosure.write("/etc/patroni/config.yml", json.dumps(_PATRONI))
        enclosure.run(f"""
            mkdir -p {_PKI}; cp deployment/users/kube-apiserver/* {_PKI}
            cp -r deployment/users/patroni /etc/patroni/own; chown -R postgres /etc/patroni/own
            install -d -o postgres -g postgres /var/lib/postgresql /run/postgresql
            openssl genrsa -out /root/accounts.key; echo secret,admin,admin,system:masters >/root/tokens.csv
        """)
        flags = [
            *re.findall(r"(?m)^--etcd-.*", printed),
            *("--etcd-compaction-interval=20s", "--cert-dir=/root/api", "--token-auth-file=/root/tokens.csv"),
            *("--bind-address=127.0.0.1", f"--advertise-address={GATEWAY}", "--service-cluster-ip-range=10.0.0.0/24"),
            *("--service-account-issuer=test", "--service-account-key-file=/root/accounts.key"),
            "--service-account-signing-key-file=/root/accounts.key",
        ]
        patroni = "env PATRONI_POSTGRESQL_BIN_DIR=$(echo /usr/lib/postgresql/*/bin) patroni /etc/patroni/config.yml"
        self._start("kube-apiserver", f"kube-apiserver {' '.join(flags)}")
        self._start("patroni", f"setpriv --reuid=postgres --regid=postgres --init-groups env -C / HOME=/tmp {patroni}")
        enclosure.wait_for(f"{_API}/readyz && {_API}/api/v1/namespaces/default && curl -sf {GATEWAY}:8008/primary")

    def _start(self, name, command):
        self._shell.write(f"/root/start-{name}", f"echo $$ >/run/{name}.pid; exec {command}")
        self._shell.start(name, f"bash /root/start-{name}")

    def check(self):
        """Check that both write and watch, and return what a restart or a demotion would change."""
        self._count += 1
        name, size, shell = f"map{self._count}", f"{10 + self._count}MB", self._shell
        maps, body = f"{_API}/api/v1/namespaces/default/configmaps", json.dumps({"metadata": {"name": name}})
        shell.run(f"{maps} -H 'Content-Type: application/json' -d '{body}'")
        # This list comes from the cache, which only the API server's watch of the store fills.
        shell.wait_for(f"{maps}?resourceVersion=0 | grep {name}")
        # A new setting reaches PostgreSQL only if Patroni still follows the store.
        shell.run(f"patronictl -c /etc/patroni/config.yml edit-config --force --pg work_mem={size}")
        shell.wait_for(f"psql -h 127.0.0.1 -U postgres -Atc 'show work_mem' | grep -x {size}")
        primary = json.loads(shell.run(f"curl -sf {GATEWAY}:8008/primary"))
        return primary["postmaster_start_time"], primary["timeline"]

    def close(self):
        """Stop both, and print the ends of their logs."""
        for name in ("kube-apiserver", "patroni"):
            print(self._shell.attempt(f"tail -n 15 /var/log/{name}.log | cut -c -400").stdout)
        self._shell.attempt("kill -KILL $(cat /run/kube-apiserver.pid); kill $(cat /run/patroni.pid)")
