"""Formatting of responses in etcdctl's simple, json, fields, protobuf and table formats."""
