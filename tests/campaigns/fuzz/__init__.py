"""Coverage-guided fuzzing of the parsers that this project wrote. `make fuzz` runs it.

Each harness is a module with `seeds()`, which generates valid inputs, and `check(data)`, which raises if a parser lets
an undeclared error escape or disagrees with its reference. Only `__main__` needs atheris.
"""

HARNESSES = (
    "protobuf_paths",
    "peer_codec",
    "json_splitting",
    "http2_frames",
    "header_blocks",
    "bbolt_files",
    "wal_records",
    "grpc_framing",
    "restore_uploads",
    "small_formats",
    "other_formats",
)
