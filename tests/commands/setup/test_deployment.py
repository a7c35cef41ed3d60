"""The steps of a new CA, checked with real handshakes, and the evidence for each."""

import datetime
import itertools
from pathlib import Path

import pytest

from dualmode.commands.setup import comparison, founding, outputs
from dualmode.commands.setup.deployment import Deployment, pem
from dualmode.commands.setup.host.manifest import INTERIM_CAS
from dualmode.commands.setup.host.program import unpack
from dualmode.commands.setup.wheels import Wheels
from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from dualmode.errors import PeerError
from tests.commands.setup.deployments import HOSTS, certificate
from tests.edge.tls.sessions import exchange
from tests.edge.tls.shapes import IS_CA, issue

NOW = datetime.datetime.now(datetime.UTC)


def deployment_with(kind):
    """Return a deployment whose CA is its own, or else an adopted one of this kind."""
    deployment = founding.found(HOSTS, NOW)
    if kind != "own":
        root = issue(
            "root", None, type(IS_CA)(True, 0 if kind == "path length 0" else None), valid=datetime.timedelta(9)
        )
        ca = issue("issuing", root, IS_CA, valid=datetime.timedelta(8)) if kind == "intermediate" else root
        deployment.files["authorities/00001.pem"] = b"".join({root.pem: 0, ca.pem: 0}) + ca.key_pem
    return Deployment(deployment.files, NOW)


def save(deployment, directory, is_interim=False):
    """Write the files that m1, a user and the administrator have at this step."""
    (directory / "tls").mkdir(parents=True)
    contents = outputs.host_contents(deployment, "m1")
    if is_interim:
        contents["tls/ca.pem"] = contents[INTERIM_CAS]
    for name, content in contents.items():
        (directory / name).write_bytes(content)
    for name, stored in (("user", deployment.user_certificate("anna")), ("administrator", deployment.administrator())):
        (directory / f"tls/{name}.pem").write_bytes(pem(stored.chain))
        (directory / f"tls/{name}-key.pem").write_bytes(stored.pair.key_pem)
    return directory / "tls"


def common_name_seen(caller, name, member):
    """Return the name under which a member admits a caller, or None if either refuses the other."""
    own = "peer" if name == "peer" else "server"
    options = ClientTlsOptions(f"{caller}/ca.pem", f"{caller}/{name}.pem", f"{caller}/{name}-key.pem")
    client = ClientTls(options).session(0, "m1")
    server = ServerTls(TlsOptions(f"{member}/{own}.pem", f"{member}/{own}-key.pem", f"{member}/ca.pem"), print).session(
        0
    )
    client.start()
    try:
        exchange(client, server)
    except PeerError:
        return None
    return server.common_name


@pytest.mark.parametrize(("kind", "steps"), [("own", 2), ("unlimited", 2), ("path length 0", 3), ("intermediate", 3)])
def test_each_step_of_a_new_ca_works_with_the_one_before(tmp_path, kind, steps):
    deployment = deployment_with(kind)
    saved = [save(deployment, tmp_path / "before")]
    deployment.begin_new_ca()
    saved.append(save(deployment, tmp_path / "begun"))
    deployment.advance_new_ca()
    if deployment.is_dropping_ca:
        saved.append(save(deployment, tmp_path / "interim", is_interim=True))
    saved.append(save(deployment, tmp_path / "second file"))
    deployment.advance_new_ca()
    assert not deployment.is_replacing_ca
    assert all(
        one.read_bytes() == (saved[-1] / one.name).read_bytes() for one in save(deployment, tmp_path / "end").iterdir()
    )
    assert len(saved) == 1 + steps
    for earlier, later in itertools.pairwise(saved):
        for one, other in ((earlier, later), (later, earlier)):
            assert (common_name_seen(one, "peer", other), common_name_seen(one, "client-root", other)) == (
                "peer",
                "root",
            )
        assert (
            common_name_seen(later, "administrator", earlier)
            == common_name_seen(later, "administrator", later)
            == "root"
        )
        assert common_name_seen(earlier, "user", later) == common_name_seen(later, "user", later) == "anna"
    (saved[0] / "ca.pem").write_bytes((saved[1] / "ca.pem").read_bytes())
    assert common_name_seen(saved[0], "user", saved[-1]) is None


def test_each_step_of_an_adopted_ca_needs_its_evidence(members):
    deployment = deployment_with("path length 0")
    wheels = Wheels({file.name: file.read_bytes() for file in Path("wheels").iterdir()})

    def apply():
        files = outputs.derive(deployment, wheels, {}, {})
        members.applied = {host: unpack(files[f"hosts/{host}.pyz"]) for host in HOSTS}

    def obstacles():
        found = comparison.new_ca_obstacles(
            deployment, outputs.summarize(deployment, wheels), members.reports(), ["anna"]
        )
        return [one.split()[0] for one in found]

    apply()
    members.connect(deployment.user_certificate("root").certificate)
    members.connect(certificate(members.applied["m1"]["tls/client-root.pem"]), is_connected=True)
    deployment.begin_new_ca()
    assert obstacles() == [*HOSTS, "root", "anna"]
    apply()
    for user in ("root", "anna"):
        members.connect(deployment.user_certificate(user).certificate)
    assert obstacles() == []
    deployment.advance_new_ca()
    members.clients.clear()
    assert obstacles() == HOSTS
    apply()
    assert obstacles() == []


def test_the_expiries_cover_the_ca_the_hosts_and_the_users(members):
    wheels = Wheels({file.name: file.read_bytes() for file in Path("wheels").iterdir()})
    expiries = outputs.summarize(deployment_with("intermediate"), wheels).expiries
    texts = [one.subject for one in sorted(expiries, key=lambda one: one.ends_at)]
    assert (texts[0], set(texts[1:])) == (
        "the CA",
        {"the certificate in users/root", *(f"the certificate of {one}" for one in HOSTS)},
    )


def test_half_of_the_hosts_are_not_removed_at_once():
    deployment = founding.found(HOSTS, NOW)
    deployment.state.hosts = ["m1", "m2", "m4", "m5"]
    with pytest.raises(ValueError, match="fewer than half"):
        deployment.update_hosts(["m4", "m5"])
