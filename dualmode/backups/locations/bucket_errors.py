"""Reduce obstore's errors, which span many lines, to one line with the cause and the remedy.

obstore raises the same exception for most failures, so they are recognised by the providers' error codes in its text.
The provider's own code and message are always passed on. A code that is not known here gets no remedy.
"""

from __future__ import annotations

import html
import re
from collections.abc import Mapping
from typing import Final, NamedTuple


class _Settings(NamedTuple):
    """The environment variables that a provider's users must check."""

    credentials: str
    endpoint: str


_SETTINGS: Final = {
    "s3": _Settings("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY", "AWS_ENDPOINT_URL and AWS_REGION"),
    "gs": _Settings("GOOGLE_APPLICATION_CREDENTIALS", "the URL"),
    "az": _Settings("AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCOUNT_NAME"),
}
NOT_AN_OBJECT_STORE: Final = "the response does not come from an object store"
TRUNCATED_LISTING: Final = "the server may have truncated the listing, and cannot continue it"
#: Matches the request with which obstore deletes even a single object in S3.
BULK_DELETION: Final = r"POST \S+\?delete "
#: The first pattern that matches selects the explanation.
_EXPLANATIONS: Final = (
    (NOT_AN_OBJECT_STORE, NOT_AN_OBJECT_STORE + "; check that the server is up, and {endpoint}"),
    (
        TRUNCATED_LISTING,
        TRUNCATED_LISTING + "; use a server that supports ListObjectsV2, or copy the location to a directory",
    ),
    ("Object Lock", "the bucket uses Object Lock; for uploads, set AWS_CHECKSUM_ALGORITHM=sha256"),
    ("NoSuchBucket|ContainerNotFound", "the bucket does not exist; create it, or correct its name"),
    # Azure has one code for all failures of authentication, and names the cause only in its details.
    (
        "RequestTimeTooSkewed|Request date header too (old|new)",
        "this machine's clock differs from the server's; correct it",
    ),
    (
        "Signature not valid in the specified (key )?time frame|Signed expiry time",
        "the SAS token has expired or is not valid yet; replace it",
    ),
    (
        "InvalidAccessKeyId|SignatureDoesNotMatch|ExpiredToken|InvalidToken|AuthenticationFailed|401 Unauthorized",
        "the credentials were rejected; check {credentials}",
    ),
    ("InvalidObjectState|BlobArchived", "the object is archived; retrieve it with the provider's tools, and try again"),
    (
        "kms:(Decrypt|GenerateDataKey)",
        "the bucket's KMS key may not be used; allow kms:Decrypt on that key, and for uploads also kms:GenerateDataKey",
    ),
    (
        r"\b(AccessDenied|AuthorizationPermissionMismatch)\b",
        "permission denied; check that the policies of the credentials and of the bucket allow this operation",
    ),
    ("NoSuchUpload", "the server discarded the upload, possibly in a restart; take the backup again"),
    (
        BULK_DELETION + ".*status code: (400|404|405|501)",
        "the server does not support bulk deletion; set AWS_DISABLE_BULK_DELETE=true",
    ),
    (
        "unknown variant `(external_account|impersonated_service_account)",
        "federated and impersonated credentials are not supported; set {credentials} to a service account's key file, "
        "or unset it to use the identity of a Google Cloud machine or pod",
    ),
    ("404 Not Found", "it does not exist; `dualmode backup list LOCATION` shows the backups"),
    (
        "redirect without LOCATION|PermanentRedirect|AuthorizationHeaderMalformed",
        "the bucket is in another region; check {endpoint}",
    ),
    ("BadScheme", "the endpoint does not use TLS; use https://, or set AWS_ALLOW_HTTP=true or AZURE_ALLOW_HTTP=true"),
    (
        "/latest/api/token|/computeMetadata/|/metadata/identity/|Account must be specified",
        "no credentials were found; set {credentials}",
    ),
    ("InvalidUri|InvalidHeaderValue", "a setting has an invalid character; check {credentials}, and {endpoint}"),
    ("InvalidCertificate", "the server's certificate is not trusted; set SSL_CERT_FILE to its CA certificate"),
    (
        "No CA certificates were loaded",
        "this machine has no CA certificates; install the package ca-certificates, or set SSL_CERT_FILE to a CA bundle",
    ),
    ("ConnectionRefused", "the server refused the connection; check that it is running, and {endpoint}"),
    ("dns error", "the server's name cannot be resolved; check {endpoint}"),
    ("TimedOut|kind: Timeout", "the server did not respond in time; check the network, and {endpoint}"),
    ("HttpError", "the connection to the server failed; check that it is running, and {endpoint}"),
)
_INVALID_NAME: Final = re.compile("Encountered object with invalid path: (.*)", re.DOTALL)
_REASON_TAGS: Final = ("Code", "Message", "Details", "AuthenticationErrorDetail")
_MAX_CHARACTERS: Final = 600
#: The variables whose values become part of a request. obstore panics if they are malformed.
_REQUEST_VARIABLES: Final = {
    "s3": re.compile(r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|(DEFAULT_)?REGION|ENDPOINT(_URL(_S3)?)?)"),
    "az": re.compile(r"AZURE_STORAGE_(ACCOUNT_NAME|ACCOUNT_KEY|ENDPOINT)"),
}


def check_variables(scheme: str, environ: Mapping[str, str]) -> str:
    """Return one line about a malformed variable for a URL with `scheme`, or "". It never includes the value."""
    names = _REQUEST_VARIABLES.get(scheme)
    for name, value in sorted(environ.items()):
        if names is None or not names.fullmatch(name):
            continue
        if not value.isprintable():
            return f"{name} contains a line break or another control character; remove it"
        if "ENDPOINT" in name and value and not re.fullmatch(r"(?i)https?://\S+", value):
            return f"{name} is not a URL; set it to https://HOST or https://HOST:PORT"
    return ""


def explain(scheme: str, message: str) -> str:
    """Return one line that explains the obstore error `message` for a URL with `scheme`."""
    text = message.partition("Debug source:")[0]
    if found := _INVALID_NAME.search(text):
        return f"an object has a name that cannot be listed ({_one_line(found[1])}); rename or delete that object"
    fields = (re.search(f"<{tag}>(.*?)</{tag}>", text, re.DOTALL) for tag in _REASON_TAGS)
    reason = _one_line(": ".join(html.unescape(field[1]) for field in fields if field))
    for pattern, explanation in _EXPLANATIONS:
        if re.search(pattern, message):
            cause, _, remedy = explanation.format(**_SETTINGS[scheme]._asdict()).partition("; ")
            return f"{cause} ({reason}); {remedy}" if reason else f"{cause}; {remedy}"
    if reason:
        return f"the server responded with {reason}"
    # The HTTP client's own text is only "builder error", and its cause is among the details.
    return _one_line(message if "builder error" in text else text)


def _one_line(text: str) -> str:
    line = " ".join(text.split())[:_MAX_CHARACTERS]
    return "".join(character if character.isprintable() else repr(character)[1:-1] for character in line)
