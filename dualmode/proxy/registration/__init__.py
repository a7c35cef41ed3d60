"""Registration of proxies under a key prefix, and the MemberList response that lists them."""
