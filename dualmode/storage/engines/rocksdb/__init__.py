"""The engine on RocksDB, through the binding `rocksdict`. Begin with `engine.py`."""
