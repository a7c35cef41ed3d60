"""Authentication at the members, on behalf of certificate users and of the proxy itself."""
