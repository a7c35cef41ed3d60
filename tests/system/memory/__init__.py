"""Memory as clients meet it: a real member and its proxies in the test's own process, under a small limit."""
