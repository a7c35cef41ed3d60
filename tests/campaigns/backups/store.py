"""A bucket in memory."""

from __future__ import annotations

from dataclasses import dataclass, field
from types import SimpleNamespace


@dataclass
class Store:
    """The part of obstore's interface that `Bucket` uses. Its `replica` receives every write and no deletion."""

    objects: dict = field(default_factory=dict)
    replica: Store | None = None
    may_delete: bool = True
    #: Whether the upload of a backup fails, and leaves half of the file.
    cuts_uploads: bool = False

    def put(self, name, data, **_):
        is_cut = self.cuts_uploads and not isinstance(data, bytes)
        data = data if isinstance(data, bytes) else b"".join(data)
        self.objects[name] = self.replica.objects[name] = data[: len(data) // 2] if is_cut else data
        if is_cut:
            raise OSError("connection reset")

    def delete(self, names):
        if not self.may_delete:
            raise OSError("403 Forbidden")
        for name in [names] if isinstance(names, str) else names:
            self.objects.pop(name, None)

    def get(self, name):
        if name not in self.objects:
            raise FileNotFoundError("<Code>NoSuchKey</Code>")
        return SimpleNamespace(meta={"e_tag": "1"}, stream=lambda size: iter([self.objects[name]]))

    def list(self, folder, offset, chunk_size):
        yield [one for one in self.list_with_delimiter(folder)["objects"] if one["path"] > (offset or "")]

    def list_with_delimiter(self, folder=""):
        found = [(name.rpartition("/")[0], {"path": name, "size": len(data)}) for name, data in self.objects.items()]
        folders = list({parent for parent, _ in found} - {""})
        return {"objects": [one for parent, one in found if parent == folder], "common_prefixes": folders}
