"""The gRPC client of proxies and members, which runs on trio and delivers responses through callbacks."""
