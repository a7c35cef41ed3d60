"""Reading, measuring and writing many keys, for `ctl changes`, `du`, `undo`, `export` and `import`."""
