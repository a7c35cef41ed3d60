"""JWTs with every signing method that etcd supports, and tokens that must be rejected."""

from __future__ import annotations

import base64
import hmac
import json
import time
from pathlib import Path
from typing import Any
from unittest import mock

import jwt
import pytest
import trustme
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed448, ed25519, rsa

from dualmode import errors
from dualmode.errors import StartError
from dualmode.member.auth.jwt_tokens import JWT_CHARACTERS, JwtTokens, read_keys
from dualmode.member.state.auth.caller import Caller

KEY_GENERATORS: dict[str, Any] = {
    "RS": lambda: rsa.generate_private_key(65537, 2048),
    "ES256": lambda: ec.generate_private_key(ec.SECP256R1()),
    "ES384": lambda: ec.generate_private_key(ec.SECP384R1()),
    "ES512": lambda: ec.generate_private_key(ec.SECP521R1()),
    "EdDSA": ed25519.Ed25519PrivateKey.generate,
    "Ed448": ed448.Ed448PrivateKey.generate,
}
KEY_NAME_BY_FAMILY = {"RS": "RS", "PS": "RS"}
METHODS = [f"{family}{bits}" for family in ("RS", "PS", "ES", "HS") for bits in (256, 384, 512)] + ["EdDSA"]


@pytest.fixture(scope="module")
def key_dir(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Create two key pairs of each kind (the second with an x in its name), a shared secret and a certificate."""
    directory = tmp_path_factory.mktemp("keys")
    for name, make in KEY_GENERATORS.items():
        for suffix in ("", "x"):
            key = make()
            private = key.private_bytes(
                serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
            )
            public = key.public_key().public_bytes(
                serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
            )
            (directory / f"{name}{suffix}.key").write_bytes(private)
            (directory / f"{name}{suffix}.pub").write_bytes(public)
    (directory / "secret").write_bytes(b"short\n")
    leaf = trustme.CA(key_type=trustme.KeyType.RSA).issue_cert("a", key_type=trustme.KeyType.RSA)
    (directory / "cut.pem").write_bytes(leaf.cert_chain_pems[0].bytes()[:200])
    (directory / "small.key").write_bytes(
        rsa.generate_private_key(65537, 1024).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
    )
    (directory / "cert.key").write_bytes(leaf.private_key_pem.bytes())
    (directory / "cert.pem").write_bytes(leaf.cert_chain_pems[0].bytes())
    return directory


def token_options(key_dir: Path, method: str, *, private: bool = True, public: bool = True, ttl: str = "5m") -> str:
    """Return the --auth-token options for a signing method, with keys from `key_dir`."""
    if method.startswith("HS"):
        return f"sign-method={method},priv-key={key_dir}/secret,ttl={ttl}"
    name = KEY_NAME_BY_FAMILY.get(method[:2], method)
    parts = [f"sign-method={method}"]
    parts += [f"priv-key={key_dir}/{name}.key"] if private else []
    parts += [f"pub-key={key_dir}/{name}.pub"] if public else []
    return ",".join([*parts, f"ttl={ttl}"])


def make_tokens(options_text: str) -> JwtTokens:
    return JwtTokens(read_keys(options_text), time.time)


@pytest.mark.parametrize("method", METHODS)
def test_a_signed_token_is_accepted(key_dir: Path, method: str) -> None:
    tokens = make_tokens(token_options(key_dir, method))
    token = tokens.sign(Caller("alice", 7))
    claims = jwt.decode(token, options={"verify_signature": False})
    assert jwt.get_unverified_header(token)["alg"] == method
    assert set(claims) == {"username", "revision", "exp", "login", "signer"}
    assert (claims["username"], claims["revision"]) == ("alice", 7)
    assert claims["exp"] == pytest.approx(time.time() + 300, abs=5)
    # The token carries its own auth revision, regardless of the current one.
    assert tokens.caller_of(token, 99) == Caller("alice", 7)
    assert tokens.caller_of(token, 99) == Caller("alice", 7), "the cached result is the same"
    assert make_tokens(token_options(key_dir, method)).caller_of(token, 1) == Caller("alice", 7), (
        "another member accepts it too"
    )


@pytest.mark.parametrize("method", [method for method in METHODS if not method.startswith("HS")])
def test_a_member_with_only_the_public_key_verifies_but_does_not_sign(key_dir: Path, method: str) -> None:
    token = make_tokens(token_options(key_dir, method, public=False)).sign(Caller("alice", 7))
    verifier = make_tokens(token_options(key_dir, method, private=False))
    assert verifier.caller_of(token, 7) == Caller("alice", 7)
    with pytest.raises(errors.TOKENS_NOT_SIGNED_HERE) as caught:
        verifier.sign(Caller("alice", 7))
    assert caught.value == errors.TOKENS_NOT_SIGNED_HERE


def test_the_public_key_may_come_in_a_certificate(key_dir: Path) -> None:
    token = make_tokens(f"sign-method=RS256,priv-key={key_dir}/cert.key").sign(Caller("alice", 7))
    assert make_tokens(f"sign-method=RS256,pub-key={key_dir}/cert.pem").caller_of(token, 7) == Caller("alice", 7)


@pytest.mark.parametrize("bits", [256, 384, 512])
@pytest.mark.parametrize(
    "secret", ["RS.key", "EdDSA.key", "cert.pem", b"ssh-ed25519 AAAA", b'{"kty":"oct"}', b"\0\xff"]
)
def test_any_bytes_are_a_shared_secret(key_dir: Path, tmp_path: Path, secret: str | bytes, bits: int) -> None:
    """The signature is the HMAC with the file's bytes, which is what an etcd member verifies."""
    secret = secret if isinstance(secret, bytes) else (key_dir / secret).read_bytes()
    (tmp_path / "secret").write_bytes(secret)
    tokens = make_tokens(token_options(tmp_path, f"HS{bits}"))
    token = tokens.sign(Caller("alice", 7))
    signed, _, signature = token.rpartition(".")
    assert base64.urlsafe_b64decode(signature + "==") == hmac.digest(secret, signed.encode(), f"sha{bits}")
    assert tokens.caller_of(token, 7) == Caller("alice", 7)


@pytest.mark.parametrize("payload", [b"[]", b'["exp"]', b'"exp"', b"7", b"null", b"{", b"\xff"])
def test_a_signed_payload_that_is_no_object_is_rejected(key_dir: Path, payload: bytes) -> None:
    token = jwt.PyJWS().encode(payload, (key_dir / "RS.key").read_bytes(), "RS256")
    assert make_tokens(token_options(key_dir, "RS256")).caller_of(token, 7) is None


@pytest.mark.parametrize(("now", "is_valid"), [(99.9, False), (100, True), (199.9, True), (200, False)])
def test_a_token_is_valid_from_its_start_until_its_expiry(key_dir: Path, now: float, is_valid: bool) -> None:
    token = signed_token(key_dir, VALID_CLAIMS | {"nbf": 100, "exp": 200})
    tokens = JwtTokens(read_keys(token_options(key_dir, "RS256")), lambda: now)
    assert (tokens.caller_of(token, 7) is not None) is is_valid


def signed_token(key_dir: Path, claims: Any, method: str = "RS256", key: str = "RS.key") -> str:
    return jwt.encode(claims, (key_dir / key).read_bytes(), algorithm=method)


def forged_token(header: dict[str, Any], claims: dict[str, Any], signature: bytes = b"") -> str:
    """Return a JWT with an arbitrary header and signature."""
    parts = [json.dumps(part).encode() for part in (header, claims)] + [signature]
    return ".".join(base64.urlsafe_b64encode(part).rstrip(b"=").decode() for part in parts)


VALID_CLAIMS = {"username": "alice", "revision": 7, "exp": 4_000_000_000}


@pytest.mark.slow
def test_required_claims_are_validated_and_others_are_ignored(key_dir: Path) -> None:
    """The two claims that etcd requires must be present and have the right types."""
    tokens = make_tokens(token_options(key_dir, "RS256"))
    for claims in (
        VALID_CLAIMS,
        VALID_CLAIMS | {"revision": 7.0},
        VALID_CLAIMS | {"aud": "x", "iat": 4e9, "iss": "me", "sub": 5, "jti": 3},
    ):
        assert tokens.caller_of(signed_token(key_dir, claims), 7) == Caller("alice", 7)
    without_expiry = {key: VALID_CLAIMS[key] for key in ("username", "revision")}
    assert tokens.caller_of(signed_token(key_dir, without_expiry), 7) == Caller("alice", 7)
    invalid_claims: list[dict[str, Any]] = [
        {"username": 5},
        {"username": None},
        {"username": "\ud800"},
        {"revision": "7"},
        {"revision": True},
        {"revision": None},
        {"revision": -1},
        {"revision": 2**64},
        {"revision": float("nan")},
        {"revision": float("inf")},
        {"exp": 1},
        {"exp": "soon"},
        {"exp": float("inf")},
        {"nbf": 4_000_000_000},
    ]
    for changed in invalid_claims:
        assert tokens.caller_of(signed_token(key_dir, VALID_CLAIMS | changed), 7) is None, changed
    for missing in ("username", "revision"):
        remaining = {key: value for key, value in VALID_CLAIMS.items() if key != missing}
        assert tokens.caller_of(signed_token(key_dir, remaining), 7) is None


@pytest.mark.usefixtures("deep_recursion")
@pytest.mark.slow
def test_invalid_tokens_are_rejected(key_dir: Path) -> None:
    """The member expects RS256 with RS.key. Each token is malformed, altered, oversized or signed in another way."""
    tokens = make_tokens(token_options(key_dir, "RS256"))
    valid = signed_token(key_dir, VALID_CLAIMS)
    head, body, signature = valid.split(".")
    public_as_secret = base64.urlsafe_b64encode((key_dir / "RS.pub").read_bytes()).decode()
    for token in (
        "",
        ".",
        "..",
        "a.b.c",
        "\udcff.\udcff.\udcff",
        f"{head}.{body}.",
        f"{head}.{body}",
        f"{head}.{body}.{signature[:-4]}AAAA",
        f"{head}.{body[:-2]}AA.{signature}",
        forged_token({"alg": "none", "typ": "JWT"}, VALID_CLAIMS),
        forged_token({"alg": "HS256", "typ": "JWT"}, VALID_CLAIMS, public_as_secret.encode()),
        forged_token({"alg": "RS256", "typ": "JWT", "crit": ["x"]}, VALID_CLAIMS),
        signed_token(key_dir, VALID_CLAIMS, "PS256"),
        signed_token(key_dir, VALID_CLAIMS, "RS512"),
        signed_token(key_dir, VALID_CLAIMS, "RS256", "RSx.key"),
        valid + "x" * JWT_CHARACTERS,
        "[" * 5000 + ".a.b",
    ):
        assert tokens.caller_of(token, 7) is None, token[:50]


def test_a_cached_token_still_expires(key_dir: Path) -> None:
    clock = [time.time()]
    tokens = JwtTokens(read_keys(token_options(key_dir, "ES256", ttl="1h")), lambda: clock[0])
    token = tokens.sign(Caller("alice", 7))
    assert tokens.caller_of(token, 7) is not None
    clock[0] += 3601
    assert tokens.caller_of(token, 7) is None


def test_the_token_cache_is_bounded(key_dir: Path) -> None:
    tokens = JwtTokens(read_keys(token_options(key_dir, "HS256")), time.time, most_checked=2)
    for name in ("a", "b", "c"):
        tokens.caller_of(tokens.sign(Caller(name, 7)), 7)
    assert len(tokens._checked) == 2


def test_log_entries_neither_issue_nor_revoke_a_jwt(key_dir: Path) -> None:
    """`assign`, `forget_user` and `clear` run when a login, a user deletion or AuthDisable is applied.

    They manage simple tokens and have no effect on JWTs.
    """
    tokens = make_tokens(token_options(key_dir, "HS256"))
    assert tokens.assign("alice", 7, "prefix", 5) == ""
    token = tokens.sign(Caller("alice", 7))
    tokens.forget_user("alice")
    tokens.clear()
    assert tokens.caller_of(token, 8) == Caller("alice", 7), "the token keeps its outdated auth revision"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("sign-method=RS256", "neither"),
        ("sign-method=RS257,priv-key={}/RS.key", "unknown sign-method"),
        ("sign-method=none,priv-key={}/RS.key", "unknown sign-method"),
        ("priv-key={}/RS.key", "unknown sign-method"),
        ("sign-method=RS256,priv-key={}/missing", "cannot read priv-key"),
        ("sign-method=RS256,pub-key={}/missing", "cannot read pub-key"),
        ("sign-method=RS256,priv-key={}/secret", "priv-key contains no key in PEM form, but RS256"),
        (
            "sign-method=RS256,priv-key={}/ES256.key",
            "a key of type EC on secp256r1, but RS256 requires an RSA key",
        ),
        ("sign-method=EdDSA,pub-key={}/RS.pub", "a key of type RSA, but EdDSA requires an Ed"),
        ("sign-method=ES256,priv-key={}/RS.key", "but ES256 requires"),
        ("sign-method=ES256,priv-key={}/ES384.key", "secp256r1"),
        ("sign-method=EdDSA,priv-key={}/Ed448.key", "Ed25519"),
        ("sign-method=RS256,priv-key={}/RS.pub", "priv-key contains a public key"),
        ("sign-method=RS256,pub-key={}/RS.key", "pub-key contains a private key"),
        ("sign-method=RS256,priv-key={}/RS.key,pub-key={}/RSx.pub", "do not match"),
        ("sign-method=HS256,pub-key={}/secret", "needs priv-key"),
        ("sign-method=RS256,priv-key={}/RS.key,ttl=soon", "ttl"),
        ("sign-method=RS256,priv-key={}/RS.key,ttl=0s", "ttl must be at least 1s"),
        ("sign-method=RS256,priv-key={}/RS.key,ttl=-5m", "ttl must be at least 1s"),
        ("sign-method=RS256,pub-key={}/cut.pem", "pub-key contains an invalid certificate"),
        ("sign-method=PS512,priv-key={}/small.key", "priv-key cannot sign with PS512"),
        ("sign-method=RS256,priv-key", "name=value"),
        ("sign-method=RS256,sign-method=RS256", "repeats a name"),
    ],
)
def test_invalid_options_are_rejected(key_dir: Path, text: str, message: str) -> None:
    with pytest.raises(StartError, match=message):
        read_keys(text.replace("{}", str(key_dir)))


@pytest.mark.parametrize(("method", "name"), [("RS256", "RS"), ("ES256", "ES256"), ("EdDSA", "EdDSA")])
def test_the_fingerprint_depends_only_on_the_verifying_key(key_dir: Path, method: str, name: str) -> None:
    signer, verifier, other = (
        JwtTokens(read_keys(f"sign-method={method},{key}"), time.time).fingerprint
        for key in (
            f"priv-key={key_dir}/{name}.key,ttl=1h",
            f"pub-key={key_dir}/{name}.pub",
            f"pub-key={key_dir}/{name}x.pub",
        )
    )
    assert signer == verifier != other


def test_the_signature_of_a_token_in_use_is_verified_only_once(key_dir: Path) -> None:
    tokens = make_tokens(token_options(key_dir, "RS256"))
    token = tokens.sign(Caller("alice", 7))
    with mock.patch.object(jwt.PyJWS, "decode", autospec=True, side_effect=jwt.PyJWS.decode) as decode:
        assert [tokens.caller_of(token, 7) for _ in range(4)] == [Caller("alice", 7)] * 4
    assert decode.call_count == 1
