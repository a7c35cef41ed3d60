"""A key or a password appears in no error, log line or repr, whichever argument receives it."""

import base64
import inspect
import logging
import traceback
from contextlib import closing

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

import dualmode
from dualmode.embed.options import MemberOptions

PASSWORD = "hunter2"
URL = "https://127.0.0.1:1"


def disclosed(create, *arguments, **options):
    """Return the repr of what `create` returns, or else its error with all causes."""
    try:
        return repr(create(*arguments, **options))
    except Exception as error:
        return "".join(traceback.format_exception(error)) + repr(error)


@pytest.fixture(params=["text", "bytes", "base64", "body"])
def key(request, certificates):
    """A private key in one encoding, and a part of it to search for."""
    pem = certificates.client_key.read_text()
    lines, encoded = pem.splitlines(), base64.b64encode(pem.encode()).decode()
    if request.param == "base64":
        return encoded, encoded[60:100]
    return {"text": pem, "bytes": pem.encode(), "body": "".join(lines[1:-1])}[request.param], lines[1][20:60]


@pytest.mark.parametrize("client", [dualmode.Client, dualmode.AsyncClient])
def test_no_argument_of_a_client_discloses_a_key(client, key, certificates, caplog):
    caplog.set_level(logging.DEBUG)
    (given, part), cert = key, {"cert_file": certificates.client_certificate, "key_file": certificates.client_key}
    for name in list(inspect.signature(dualmode.Client).parameters)[1:]:
        assert part not in disclosed(client, URL, **{name: given}), name
        assert part not in disclosed(client, URL, **cert | {name: given}), name
    assert part not in disclosed(client, URL, given) + caplog.text


@pytest.mark.parametrize("name", ["ETCDCTL_KEY", "ETCDCTL_CERT", "ETCDCTL_CACERT", "ETCDCTL_ENDPOINTS"])
def test_no_variable_discloses_a_key(name, certificates, monkeypatch):
    pem = certificates.client_key.read_text()
    monkeypatch.setenv(name, pem)
    assert pem.splitlines()[1] not in disclosed(dualmode.Client.from_env)


def test_every_option_of_a_member_refuses_a_key_without_quoting_it(key):
    given, part = key
    for name in MemberOptions.__annotations__.keys() - {"discovery_password"}:
        with pytest.raises((dualmode.StartError, TypeError), match=name) as raised:
            dualmode.Member(**{name: given})
        assert part not in str(raised.value)


@pytest.mark.parametrize(
    "endpoint",
    [
        PASSWORD,
        f"root:{PASSWORD}",
        f"https://root:{PASSWORD}@m1:2379",
        f"https://root:{PASSWORD},x@m1:2379",
        f"https://m1:2379?password={PASSWORD}",
    ],
)
def test_a_password_among_the_endpoints_is_not_quoted(endpoint):
    text = disclosed(dualmode.Client, URL, endpoint)
    assert "endpoint 2" in text
    assert PASSWORD not in text


@pytest.mark.parametrize("name", ["ca_file", "cert_file", "key_file", "user", "password", "key_password", "timeout"])
def test_a_password_in_another_argument_is_not_quoted(name, certificates):
    options = {"cert_file": certificates.client_certificate, "key_file": certificates.client_key, name: PASSWORD}
    assert PASSWORD not in disclosed(dualmode.Client, URL, **options)


@pytest.mark.parametrize("more", [{}, {"auto_tls": True}])
def test_a_password_in_the_url_of_a_member_is_not_quoted(more):
    assert PASSWORD not in disclosed(dualmode.Member, listen_client_urls=f"http://root:{PASSWORD}@m1:2379", **more)


@pytest.mark.parametrize("name", ["key_file", "peer_key_file"])
def test_a_password_in_place_of_a_members_file_is_not_quoted(name, certificates):
    options = {name: PASSWORD, name.replace("key", "cert"): certificates.client_certificate}
    with closing(dualmode.Member(**options)) as member:
        text = disclosed(member.start)
    assert name in text
    assert PASSWORD not in text


def test_a_mistyped_path_or_url_is_still_quoted(tmp_path):
    assert "missing.pem" in disclosed(dualmode.Client, URL, ca_file="missing.pem")
    assert str(tmp_path) in disclosed(dualmode.Client, URL, ca_file=tmp_path / "missing")
    assert "htp://m1:2379" in disclosed(dualmode.Client, "htp://m1:2379")


def test_a_path_with_a_mistyped_directory_is_not_taken_for_a_files_contents(tmp_path):
    assert f"{tmp_path}/secretz/ca: No such file" in disclosed(dualmode.Client, URL, ca_file=tmp_path / "secretz/ca")
    text = disclosed(dualmode.Client, URL, ca_file="secretz/ca")
    assert "ca_file names no existing file" in text
    assert "contents" not in text


@pytest.mark.parametrize("start", ["M", "MIGRATIONS/", "MII", "MHc", "MC4", "MEc"])
def test_a_value_that_only_begins_like_a_key_is_accepted(start):
    value = start + "0123456789abcdef" * 4
    dualmode.Member(initial_cluster_token=value, data_dir=value).close()
    dualmode.Client(URL, user=value, password=PASSWORD).close()


@pytest.mark.parametrize("form", ["PKCS8", "TraditionalOpenSSL", "encrypted"])
def test_the_body_of_each_kind_of_key_is_recognised(form):
    keys = [ec.generate_private_key(ec.SECP256R1()), ec.generate_private_key(ec.SECP384R1())]
    keys += [rsa.generate_private_key(65537, 2048)]
    keys += [ed25519.Ed25519PrivateKey.generate()] * (form != "TraditionalOpenSSL")
    encryption = serialization.BestAvailableEncryption(b"x") if form == "encrypted" else serialization.NoEncryption()
    private_format = getattr(serialization.PrivateFormat, form.replace("encrypted", "PKCS8"))
    for key in keys:
        body = base64.b64encode(key.private_bytes(serialization.Encoding.DER, private_format, encryption)).decode()
        assert "user is a private key" in disclosed(dualmode.Client, URL, user=body)


def test_an_encrypted_key_works_with_its_passphrase(tls_etcd, certificates, tmp_path):
    plain, encrypted = serialization.load_pem_private_key(certificates.client_key.read_bytes(), None), tmp_path / "key"
    encryption = serialization.BestAvailableEncryption(PASSWORD.encode())
    encrypted.write_bytes(
        plain.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)
    )
    files = {"ca_file": certificates.authority, "cert_file": certificates.client_certificate, "key_file": encrypted}
    for passphrase in (PASSWORD, PASSWORD.encode()):
        with dualmode.Client(tls_etcd.url, **files, key_password=passphrase) as etcd:
            assert etcd.get("no such key") is None
            assert PASSWORD not in repr(etcd._inner._servers[0].tls.settings)
    assert "pass its passphrase as key_password" in disclosed(dualmode.Client, URL, **files)
    assert "does not decrypt" in disclosed(dualmode.Client, URL, **files, key_password="wrong")
    assert "without cert_file" in disclosed(dualmode.Client, URL, key_password=PASSWORD)


@pytest.mark.slow
def test_a_member_starts_without_the_files_that_only_its_clients_read():
    with dualmode.Member(client_cert_file="later", client_key_file="later-key") as member, member.client() as etcd:
        assert etcd.get("key") is None


@pytest.mark.parametrize("password", [f"{PASSWORD}\udcff", PASSWORD.encode() + b"\xff"])
def test_a_password_that_is_not_utf8_is_not_quoted(password, shared_member, certificates):
    with shared_member.client() as etcd, shared_member.client(user="root", password=password) as user:
        texts = [disclosed(call, "anna", password) for call in (etcd.users.add, etcd.users.change_password)]
        texts.append(disclosed(user.get, "key"))
    assert all("password is not valid UTF-8" in text and PASSWORD not in text for text in texts)
    files = {"cert_file": certificates.client_certificate, "key_file": certificates.client_key}
    assert PASSWORD not in disclosed(dualmode.Client, URL, **files, key_password=password)


@pytest.mark.parametrize(("is_own_key", "cause"), [(False, "does not belong"), (True, "a CA certificate comes first")])
def test_a_correct_passphrase_does_not_hide_why_a_key_does_not_match(certificates, tmp_path, is_own_key, cause):
    own = serialization.load_pem_private_key(certificates.client_key.read_bytes(), None)
    key = own if is_own_key else ed25519.Ed25519PrivateKey.generate()
    encryption = serialization.BestAvailableEncryption(PASSWORD.encode())
    key_file, cert_file = tmp_path / "key", tmp_path / "chain"
    key_file.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption))
    cert_file.write_bytes(certificates.authority.read_bytes() + certificates.client_certificate.read_bytes())
    with pytest.raises(dualmode.StartError, match=cause):
        dualmode.Client(URL, cert_file=cert_file, key_file=key_file, key_password=PASSWORD)
