"""The engines that keep a store's rows on disk. `interface.py` has their contract, and `choice.py` selects one."""
