"""Generated values that have the sizes and the redundancy of Kubernetes pods.

A pod has metadata, several containers, and the managed fields that repeat the containers' names. Containers differ in
a few words, so larger pods compress better, as real ones do. Each pod has new IDs, so no two are equal.
"""

from __future__ import annotations

from random import Random
from typing import Final

#: The share of each size in bytes, in percent.
SHARES: Final = {11_000: 45, 15_400: 25, 19_800: 29, 51_000: 1}
MEAN_BYTES: Final = sum(size * share for size, share in SHARES.items()) // 100
#: Different applications, so that a compressor finds little to share between two pods.
_TEMPLATES_PER_SIZE: Final = 16
#: The words that occur only once in a pod. With these, LZ4 reduces pods about as much as it does real ones.
_UNIQUE_WORDS: Final = 300
_ID_BYTES: Final = 32
#: Stands for an ID in a template.
_ID: Final = "#" * _ID_BYTES
_MANAGED_FIELD: Final = r'"k:{\"name\":\"%s\"}":{".":{},"f:name":{},"f:value":{}},'


def _word(rng: Random) -> str:
    return "".join(rng.choice("bcdfgklmnprstv") + rng.choice("aeiou") for _ in range(rng.randint(2, 4)))


def _template(rng: Random, size_bytes: int) -> list[bytes]:
    """Return the text between the IDs of a pod of about `size_bytes`."""
    app = _word(rng)
    labels = {f"{_word(rng)}.example/{_word(rng)}": f"{app}-{_word(rng)}" for _ in range(20)}
    variables = {f"{app}_{_word(rng)}".upper(): f"{_word(rng)}.{app}.svc:{rng.randrange(9000)}" for _ in range(20)}
    text = f"v1 Pod uid={_ID} owner={_ID} labels={labels} "
    text += " ".join(_word(rng) for _ in range(_UNIQUE_WORDS))
    text += "".join(f'"f:{name}":{{}},' for name in labels)
    while len(text) < size_bytes:
        name = f"{app}-{_word(rng)}"
        text += f"container {name} image=registry.example/{name}@sha256:{_ID} id=containerd://{_ID} env={variables} "
        text += "".join(_MANAGED_FIELD % field for field in (name, *variables))
    return text[:size_bytes].encode().split(_ID.encode())


_RNG: Final = Random(0)
_TEMPLATES: Final = [_template(_RNG, size) for size in SHARES for _ in range(_TEMPLATES_PER_SIZE)]
_WEIGHTS: Final = [share for share in SHARES.values() for _ in range(_TEMPLATES_PER_SIZE)]


def make_pod(rng: Random) -> bytes:
    """Return a pod of one of the sizes in `SHARES`."""
    [(first, *others)] = rng.choices(_TEMPLATES, _WEIGHTS)
    return first + b"".join(rng.randbytes(_ID_BYTES // 2).hex().encode() + part for part in others)
