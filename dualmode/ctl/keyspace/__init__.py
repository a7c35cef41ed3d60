"""Reading, measuring and undoing the history of many keys, for `ctl changes`, `du` and `undo`."""
