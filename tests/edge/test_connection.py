"""The memory layout of a connection. Its behaviour is tested in test_server.py."""

from dualmode.edge.connection import Connection


def test_a_connection_has_no_instance_dictionary() -> None:
    """There may be thousands of connections, and a base class without `__slots__` would add a dict to each."""
    assert Connection.__dictoffset__ == 0
