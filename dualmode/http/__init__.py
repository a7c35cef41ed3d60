"""Sans-I/O HTTP/1.1 and HTTP/2 connections, which turn received bytes into events and method calls into bytes."""
