"""`dualmode certs`: the files that it creates, and those that it refuses to overwrite."""

from __future__ import annotations

import datetime
import io
import os
import ssl
import subprocess
import sys
from contextlib import redirect_stdout
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ed25519, padding, rsa

from dualmode.commands.certs.certificates import load_pair, make_ca
from dualmode.commands.certs.command import main
from dualmode.commands.certs.hosts import hosts_of
from dualmode.edge.tls import ClientTls, ClientTlsOptions, ServerTls, TlsOptions
from tests.edge.tls.sessions import exchange
from tests.edge.tls.shapes import IS_CA, Issued, issue, with_three_letter_country


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "certs"


def _create(directory: Path, *arguments: str) -> int:
    return main(["create", "--dir", str(directory), *arguments])


def _contents(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.glob("*.pem")}


@pytest.mark.parametrize(("ca", "is_signed"), [("certs", True), ("other", False)])
def test_show_reports_a_certificate_from_another_ca(directory, capsys, ca, is_signed) -> None:
    assert _create(directory) == _create(directory.with_name("other")) == 0
    status = main(["show", "--ca", str(directory.with_name(ca) / "ca.pem"), str(directory / "peer.pem")])
    assert status == (0 if is_signed else 1)
    assert ("problem:   no CA in" in capsys.readouterr().out) != is_signed


def _signed_with_sha1(certificate: x509.Certificate, key: rsa.RSAPrivateKey) -> str:
    """Return the PEM text of an RSA-signed certificate with a SHA-1 signature, which `cryptography` does not issue."""
    sha256, sha1 = bytes.fromhex("2a864886f70d01010b"), bytes.fromhex("2a864886f70d010105")  # the algorithms' IDs
    signature = key.sign(certificate.tbs_certificate_bytes.replace(sha256, sha1), padding.PKCS1v15(), hashes.SHA1())
    der = certificate.public_bytes(serialization.Encoding.DER)
    return ssl.DER_cert_to_PEM_cert(der.replace(sha256, sha1).replace(certificate.signature, signature))


def test_show_names_a_sha1_signature_unless_it_is_a_roots_own(tmp_path, capsys) -> None:
    ca = issue("ca", None, IS_CA, key=rsa.generate_private_key(65537, 2048))
    (tmp_path / "ca").write_text(_signed_with_sha1(ca.certificate, ca.key))
    (tmp_path / "leaf").write_text(_signed_with_sha1(issue("leaf", ca).certificate, ca.key))
    (tmp_path / "other").write_bytes(issue("other", None, IS_CA).pem)

    def problems(ca_name, name):
        assert main(["show", "--ca", str(tmp_path / ca_name), str(tmp_path / name)]) == (ca_name == "other")
        return [line[11:] for line in capsys.readouterr().out.splitlines() if line.startswith("problem:")]

    assert problems("ca", "leaf") == ["OpenSSL rejects its SHA1 signature; reissue it with SHA-256"]
    assert problems("ca", "ca") == []
    assert problems("other", "leaf")[1].startswith("no CA in")


def test_the_first_call_creates_all_files(directory: Path) -> None:
    assert _create(directory, "--client-cn", "root", "--client-cn", "alice", "--hosts", "etcd.example, 10.0.0.1") == 0
    names = ["ca", "client-alice", "client-root", "peer", "proxy", "server"]
    assert sorted(_contents(directory)) == sorted(
        f"{name}{ending}" for name in names for ending in (".pem", "-key.pem")
    )
    for path in directory.iterdir():
        assert path.stat().st_mode & 0o777 == (0o600 if "-key" in path.name else 0o644)
    pair = load_pair((directory / "server.pem").read_bytes(), (directory / "server-key.pem").read_bytes())
    authority = load_pair((directory / "ca.pem").read_bytes(), (directory / "ca-key.pem").read_bytes())
    pair.certificate.verify_directly_issued_by(authority.certificate)


def test_a_second_call_adds_files_and_keeps_existing_ones(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    _create(directory)
    before = _contents(directory)
    capsys.readouterr()
    assert _create(directory, "--client-cn", "bob") == 0
    after = _contents(directory)
    assert after.keys() - before.keys() == {"client-bob.pem", "client-bob-key.pem"}
    assert {name: after[name] for name in before} == before
    assert capsys.readouterr().out.splitlines()[0] == f"kept {directory / 'ca.pem'}"


def test_adding_a_user_during_a_ca_rotation_keeps_the_certificates_of_the_new_ca(directory, tmp_path):
    new = tmp_path / "new"
    _create(directory, "--hosts", "etcd.example")
    _create(new, "--hosts", "etcd.example")
    with (directory / "ca.pem").open("ab") as bundle:
        bundle.write((new / "ca.pem").read_bytes())
    for file in list(new.glob("[!c]*.pem")):
        file.replace(directory / file.name)
    before = _contents(directory)
    assert _create(directory, "--client-cn", "bob") == 0
    assert before.items() < _contents(directory).items()


def test_force_regenerates_all_files(directory: Path) -> None:
    _create(directory)
    before = _contents(directory)
    assert _create(directory, "--force") == 0
    after = _contents(directory)
    assert after.keys() == before.keys()
    assert all(after[name] != before[name] for name in before)
    assert set(before.values()) == {file.read_bytes() for file in directory.glob("replaced/*/*")}


@pytest.mark.parametrize("missing", ["server.pem", "server-key.pem", "client-root-key.pem"])
def test_an_incomplete_pair_is_replaced_and_its_rest_is_kept(missing, directory):
    _create(directory, "--hosts", "m1")
    (directory / missing).unlink()
    before = _contents(directory)
    assert _create(directory) == 0
    name = missing.removesuffix(".pem").removesuffix("-key")
    load_pair((directory / f"{name}.pem").read_bytes(), (directory / f"{name}-key.pem").read_bytes())
    assert set(before.values()) < {file.read_bytes() for file in directory.rglob("*.pem")}
    assert (_contents(directory)["ca-key.pem"], _hosts(directory / "server.pem")) == (before["ca-key.pem"], ["m1"])


@pytest.mark.parametrize("missing", ["ca.pem", "ca-key.pem"])
def test_an_incomplete_ca_is_not_overwritten(missing: str, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    _create(directory)
    (directory / missing).unlink()
    before = _contents(directory)
    assert _create(directory) == 1
    assert _contents(directory) == before
    assert f"{missing} is missing" in capsys.readouterr().err


def test_certificates_without_their_ca_are_not_overwritten(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    _create(directory)
    for name in ("ca.pem", "ca-key.pem"):
        (directory / name).unlink()
    before = _contents(directory)
    assert _create(directory) == 1
    assert _contents(directory) == before
    assert "server.pem exists but the CA is missing" in capsys.readouterr().err


def test_an_unparsable_existing_ca_certificate_is_reported(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    _create(directory)
    (directory / "ca.pem").write_text("nonsense")
    assert _create(directory, "--client-cn", "bob") == 1
    assert "ca.pem with" in capsys.readouterr().err


@pytest.mark.parametrize(
    "arguments",
    [
        ["--hosts", " , "],
        ["--client-cn", "../../etc/passwd"],
        ["--client-cn", ""],
        ["--client-cn", "a" * 65],
        ["--client-cn", "peer"],
        ["--client-cn", "server"],
        ["--days", "0"],
        ["--nonsense"],
    ],
)
def test_invalid_arguments_create_nothing(arguments: list[str], directory: Path) -> None:
    assert _create(directory, *arguments) == 2
    assert not directory.exists()


def test_an_invalid_host_is_refused(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert _create(directory, "--hosts", "b\u00fccher.example") == 1  # a DNS name must be ASCII
    assert "Error: " in capsys.readouterr().err


def test_a_directory_that_cannot_be_created_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").touch()
    assert _create(tmp_path / "file" / "certs") == 1
    assert "Not a directory" in capsys.readouterr().err


def test_show_describes_each_certificate_of_a_bundle(directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
    _create(directory)
    bundle = directory / "bundle.pem"
    bundle.write_bytes((directory / "server.pem").read_bytes() + (directory / "ca.pem").read_bytes())
    capsys.readouterr()
    assert main(["show", str(bundle)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "subject:   CN=server,O=dualmode development"
    assert "hosts:     localhost, 127.0.0.1, ::1" in lines
    assert lines[lines.index("") + 1].startswith("subject:   CN=dualmode development CA ")


def test_show_finds_no_problem_in_the_two_cas_of_a_rotation(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for name in ("old", "new"):
        _create(tmp_path / name)
    bundle = tmp_path / "ca.pem"
    bundle.write_bytes(b"".join((tmp_path / name / "ca.pem").read_bytes() for name in ("old", "new")))
    capsys.readouterr()
    assert main(["show", str(bundle)]) == 0
    labels = [line.partition(":")[0] for line in capsys.readouterr().out.splitlines()]
    assert (labels.count("subject"), labels.count("problem")) == (2, 0)


def test_show_refuses_a_file_without_a_certificate(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").write_text("nonsense")
    assert main(["show", str(tmp_path / "file")]) == 1
    assert "contains no PEM certificate" in capsys.readouterr().err
    assert main(["show", str(tmp_path / "missing")]) == 2


def test_help_succeeds() -> None:
    assert main(["--help"]) == 0


def test_outdated_certificates_are_regenerated(directory: Path) -> None:
    """This covers a server that needs another host name, and a client whose CA was replaced."""
    create = ["create", "--dir", str(directory)]
    assert main([*create, "--client-cn", "bob"]) == 0
    proxy = (directory / "proxy.pem").read_bytes()
    assert main([*create, "--hosts", "db.example,localhost"]) == 0
    server = x509.load_pem_x509_certificate((directory / "server.pem").read_bytes())
    names = server.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["db.example", "localhost"]
    assert main(create) == 0
    assert x509.load_pem_x509_certificate((directory / "server.pem").read_bytes()) == server
    assert (directory / "proxy.pem").read_bytes() == proxy
    assert main([*create, "--force"]) == 0
    assert main([*create, "--client-cn", "bob"]) == 0
    authority = x509.load_pem_x509_certificate((directory / "ca.pem").read_bytes())
    x509.load_pem_x509_certificate((directory / "client-bob.pem").read_bytes()).verify_directly_issued_by(authority)


def _expiry(file):
    return x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc


def test_the_ca_outlives_renewals_of_its_certificates(directory, capsys):
    assert _create(directory) == 0
    assert (_expiry(directory / "ca.pem") - _expiry(directory / "peer.pem")).days == 3650
    assert not capsys.readouterr().err


def test_renewing_from_a_ca_that_expires_first_warns(directory, capsys):
    ca = make_ca(datetime.datetime.now(datetime.UTC), 3)
    directory.mkdir()
    (directory / "ca.pem").write_bytes(ca.certificate_pem)
    (directory / "ca-key.pem").write_bytes(ca.key_pem)
    assert _create(directory) == 0
    assert "replace the CA" in capsys.readouterr().err


@pytest.mark.filterwarnings("ignore:Attribute's length")  # pytest replaces the filters of the modules
def test_show_names_the_file_in_a_library_warning(tmp_path, capsys) -> None:
    (tmp_path / "usa.pem").write_bytes(with_three_letter_country())
    assert main(["show", str(tmp_path / "usa.pem")]) == 0
    assert capsys.readouterr().err.startswith(f"warning: a certificate in {tmp_path / 'usa.pem'} is not standard")


@pytest.mark.slow
def test_show_prints_no_python_warning_for_serial_number_0(tmp_path) -> None:
    """This needs a process of its own, because pytest replaces the filters of warnings."""
    der = ssl.PEM_cert_to_DER_cert("-----BEGIN" + with_three_letter_country().decode().rpartition("-----BEGIN")[2])
    version, serial_1, serial_0 = b"\xa0\x03\x02\x01\x02", b"\x02\x01\x01", b"\x02\x01\x00"
    (tmp_path / "0.pem").write_text(ssl.DER_cert_to_PEM_cert(der.replace(version + serial_1, version + serial_0)))
    command = [sys.executable, "-m", "dualmode", "certs", "show", tmp_path / "0.pem"]
    printed = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stderr
    assert all(line.startswith("warning: a certificate in") for line in printed.splitlines())


def test_a_closed_pipe_is_left_to_the_program_after_all_files_are_created(directory: Path, capsys) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with (
        io.TextIOWrapper(io.FileIO(writer, "w"), write_through=True) as pipe,
        redirect_stdout(pipe),
        pytest.raises(BrokenPipeError),
    ):
        _create(directory)
    assert (len(_contents(directory)), capsys.readouterr().err) == (10, "")


def _hosts(file):
    return hosts_of(x509.load_pem_x509_certificate(file.read_bytes()))


def _pair(directory, name):
    return load_pair((directory / f"{name}.pem").read_bytes(), (directory / f"{name}-key.pem").read_bytes())


def test_hosts_accumulate_within_a_command_and_across_commands(directory):
    _create(directory, "--hosts", "m1", "--hosts", "https://M2:2379")
    _create(directory, "--hosts", "m3,[fd00::1]:2380")
    assert _hosts(directory / "server.pem") == _hosts(directory / "peer.pem") == ["m3", "fd00::1", "m1", "m2"]
    _create(directory, "--force", "--hosts", "m4")
    assert _hosts(directory / "server.pem") == ["m4"]


@pytest.mark.parametrize(("age_days", "is_renewed"), [(240, False), (246, True), (-1, True)])
def test_a_certificate_is_renewed_when_it_is_due(directory, monkeypatch, age_days, is_renewed):
    with monkeypatch.context() as patch:
        patch.setattr("dualmode.commands.certs.certificates._BACKDATED", datetime.timedelta(age_days))
        _create(directory, "--hosts", "m1", "--client-cn", "anna", "--days", str(max(1, 365 - age_days)))
    before = _contents(directory)
    assert _create(directory) == 0
    changed = {name for name, content in before.items() if _contents(directory)[name] != content}
    assert changed == (before.keys() - {"ca.pem", "ca-key.pem"} if is_renewed else set())
    assert _hosts(directory / "peer.pem") == ["m1"]


def test_a_revoked_user_gets_a_new_certificate_only_on_request(directory):
    _create(directory, "--client-cn", "anna")
    revoked = {name: _pair(directory, name).certificate for name in ("client-anna", "peer")}
    for files in ([], ["client-anna.pem"], ["peer.pem"]):
        assert main(["revoke", f"--dir={directory}", *(str(directory / file) for file in files)]) == 0
    assert main(["revoke", f"--dir={directory}", str(directory / "ca.pem")]) == 1
    _create(directory)
    assert [name for name, one in revoked.items() if _pair(directory, name).certificate == one] == ["client-anna"]
    _create(directory, "--client-cn", "anna")
    assert _pair(directory, "client-anna").certificate != revoked["client-anna"]


def test_a_replaced_certificate_passes_on_its_lifetime_and_is_revoked_with_its_successor(directory):
    _create(directory, "--hosts", "m1", "--days", "3000")
    first = _pair(directory, "server").certificate
    _create(directory, "--hosts", "localhost,127.0.0.1,::1")
    second = _pair(directory, "server").certificate
    assert (len(hosts_of(second)), (second.not_valid_after_utc - first.not_valid_after_utc).days) == (4, 0)
    main(["revoke", f"--dir={directory}", str((directory / "server.pem").rename(directory / "peer.pem"))])
    listed = x509.load_pem_x509_crl((directory / "crl.pem").read_bytes())
    assert {entry.serial_number for entry in listed} == {first.serial_number, second.serial_number}


def _write_ca(directory, ca):
    directory.mkdir()
    (directory / "ca.pem").write_bytes(ca.pem)
    (directory / "ca-key.pem").write_bytes(ca.key_pem)


@pytest.mark.parametrize(
    "make_key", [lambda: rsa.generate_private_key(65537, 2048), ed25519.Ed25519PrivateKey.generate]
)
def test_a_ca_with_another_kind_of_key_and_its_own_key_identifier_issues(directory, make_key):
    key, name = make_key(), x509.Name.from_rfc4514_string("CN=own")
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, now - day, now + day).add_extension(IS_CA, True)
    builder = builder.add_extension(x509.SubjectKeyIdentifier(b"any bytes"), False)
    _write_ca(
        directory, Issued(builder.sign(key, hashes.SHA256() if isinstance(key, rsa.RSAPrivateKey) else None), key)
    )
    assert _create(directory) == 0
    client = ClientTls(ClientTlsOptions(str(directory / "ca.pem"))).session(0.0, "localhost")
    client.start()
    exchange(client, ServerTls(TlsOptions(f"{directory}/server.pem", f"{directory}/server-key.pem"), print).session(0))
    assert client.is_established


def test_an_expired_ca_issues_nothing(directory, capsys):
    _write_ca(directory, issue("ca", None, IS_CA, valid=datetime.timedelta(-1)))
    assert (_create(directory), len(_contents(directory))) == (1, 2)
    assert "ca.pem expired on" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("file", "trusted", "error"),
    [
        ("leaf middle", "root", ""),
        ("leaf expired-middle", "middle", ""),
        ("leaf expired-middle middle", "root", ""),
        ("leaf expired-middle", "root", "CN=middle has expired"),
        ("leaf", "expired-middle", "CN=middle has expired"),
        ("expired-leaf", "", "CN=leaf has expired"),
        ("leaf", "root", "is not trusted"),
        ("stranger root", "root", "is not trusted"),
    ],
)
def test_show_fails_for_a_certificate_that_is_expired_or_untrusted(tmp_path, capsys, file, trusted, error):
    root, past = issue("root", None, IS_CA), datetime.timedelta(-1)
    middle = issue("middle", root, IS_CA)
    known = {"root": root, "middle": middle, "leaf": issue("leaf", middle), "stranger": issue("stranger", None)}
    known["expired-middle"] = issue("middle", root, IS_CA, key=middle.key, valid=past)
    known["expired-leaf"] = issue("leaf", middle, valid=past)
    for name, parts in (("file", file), ("ca", trusted)):
        (tmp_path / name).write_bytes(b"".join(known[part].pem for part in parts.split()))
    assert main(["show", str(tmp_path / "file"), *([f"--ca={tmp_path / 'ca'}"] if trusted else [])]) == bool(error)
    assert error in capsys.readouterr().err


def test_show_names_a_block_that_openssl_skips_and_refuses_a_damaged_file(tmp_path, capsys):
    first, second, file = issue("first", None, IS_CA).pem, issue("second", None, IS_CA).pem, tmp_path / "ca.pem"
    file.write_bytes(b" " + first + second)
    assert main(["show", str(file)]) == 0
    printed = capsys.readouterr()
    assert ("CN=first" in printed.out, "skips the certificate in line 1 " in printed.err) == (False, True)
    file.write_bytes(first + second.rstrip() + first)
    assert main(["show", str(file)]) == 1
    assert "refuses the whole file" in capsys.readouterr().err


@pytest.mark.parametrize("is_intermediate", [True, False])
def test_a_certificate_is_followed_by_its_ca_unless_that_is_a_root(tmp_path: Path, is_intermediate: bool) -> None:
    ca = issue("ca", issue("root", None, IS_CA) if is_intermediate else None, IS_CA)
    (tmp_path / "ca.pem").write_bytes(ca.pem)
    (tmp_path / "ca-key.pem").write_bytes(ca.key_pem)
    for _ in range(2):
        assert _create(tmp_path, "--client-cn", "anna") == 0
    for name in ("server", "peer", "client-anna"):
        chain = x509.load_pem_x509_certificates((tmp_path / f"{name}.pem").read_bytes())
        assert chain[1:] == [ca.certificate] * is_intermediate
