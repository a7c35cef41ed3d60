"""A measure of work that does not depend on the machine's speed."""

import sys


def count_steps(function) -> int:
    """Call `function`, and return how many lines and calls of Python it has executed in this thread."""
    count, earlier = 0, sys.gettrace()

    def trace(*_):
        nonlocal count
        count += 1
        return trace

    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(earlier)
    return count
